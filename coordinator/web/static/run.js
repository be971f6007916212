// The page of a pipeline run: its progress, the step that failed, and its artifacts.
import { html } from './vendor/lit-html.js';
import { againButton, button, deleteButton } from './actions.js';
import { artifactItem, artifactName } from './artifacts.js';
import { comparison } from './comparison.js';
import {
  age,
  facts,
  heading,
  link,
  phase,
  phaseName,
  rounded,
  section,
  sentence,
  took,
} from './format.js';
import { graphView } from './graph.js';
import { comparePicker, pager, table } from './lists.js';
import { logView } from './log.js';
import { withOptions } from './route.js';

/** A step in a loop shows the first of these states that any iteration has. */
const STATES = ['FAILED', 'RUNNING', 'PENDING', 'CANCELED', 'SUCCEEDED', 'CACHED', 'SKIPPED'];
const MAX_OTHER_RUNS = 4;

function describeStep(view, { index, path }) {
  const counts = view.counts[index];
  const all = Object.values(counts).reduce((sum, n) => sum + n, 0);
  const state =
    STATES.find((state) => counts[state]) ?? (isActive(view.run) ? 'PENDING' : 'SKIPPED');
  const time = took(view.times[index]);
  return {
    look: phaseName(state),
    href: withOptions({ step: path, task: '', from: 0 }),
    text: `${all > 1 ? `${counts[state]} of ${all} ` : ''}${state.toLowerCase()}${time ? `, ${time}` : ''}`,
  };
}

function iterations({ tasks, task }) {
  const name = ({ path, label }) =>
    path === task.path
      ? html`<b>${label}</b>`
      : html`<a href=${withOptions({ task: path })}>${label}</a>`;
  const columns = [
    { title: 'Iteration', cell: name },
    { title: 'Duration', cell: (one) => took(one.times) ?? '–', look: 'number amount' },
    {
      title: 'State',
      cell: (one) => html`${phase(one.phase)}<small class="detail">${one.detail}</small>`,
      look: 'long',
    },
  ];
  return html`<div class="scrolls iterations">${table(columns, tasks.rows)}</div>
    ${pager(tasks)}`;
}

const attemptItem = ({ job, detail }) =>
  html`<li>${link(job)} <small>${sentence(detail)}</small></li>`;

function taskDetails({ run, task }) {
  const { phase: state, detail, job, log, times, inputs, outputs, artifacts } = task;
  const values = (title, all) =>
    Object.keys(all).length ? [html`<h3>${title}</h3>`, facts(all, 'pairs')] : null;
  // A step that has succeeded is opened for its results, and any other for its log.
  const hasResults = ['SUCCEEDED', 'CACHED'].includes(state);
  return html`${facts({ State: phase(state), Duration: took(times), Job: job && link(job) }, 'inline')}
    <p class="lead">${sentence(detail ?? (state === 'RUNNING' ? job?.detail : ''))}</p>
    ${log && !hasResults ? logView(log, job.phase) : null}
    ${
      task.attempts?.length
        ? html`<h3>Earlier attempts</h3>
            <ul>
              ${task.attempts.map(attemptItem)}
            </ul>`
        : null
    }
    ${values('Inputs', inputs)}${values('Outputs', outputs)}
    ${
      artifacts.length
        ? html`<h3>Artifacts</h3>
            <ul class="artifacts">
              ${artifacts.map((artifact, position) => artifactItem(run, task, artifact, position))}
            </ul>`
        : null
    }
    ${log && hasResults ? [html`<h3>Log</h3>`, logView(log, job.phase)] : null}`;
}

function artifactLink(artifact) {
  const { step, task } = artifact;
  const reveal = () => document.querySelector('.graph').scrollIntoView();
  return html`<a href=${withOptions({ step, task, from: 0 })} @click=${reveal}
    >${artifactName(artifact)}</a
  >`;
}

const summary = ({ metadata }) =>
  Object.entries(metadata)
    .slice(0, 6)
    .map(([name, value]) => `${name} ${String(rounded(value)).slice(0, 30)}`)
    .join(', ') || '–';

const ARTIFACT_COLUMNS = [
  { title: 'Artifact', cell: artifactLink },
  { title: 'Step', cell: (one) => one.label },
  { title: 'Type', cell: (one) => one.type, look: 'wide' },
  { title: 'Metadata', cell: summary, look: 'long' },
];

const isActive = (run) => ['PENDING', 'RUNNING'].includes(run.phase);

function buttons(run) {
  const may = run.verbs.includes('patch');
  return [
    may && ['FAILED', 'CANCELED'].includes(run.phase)
      ? button('Retry', run, { count: run.retries + 1 })
      : null,
    againButton(run),
    may && isActive(run)
      ? button('Terminate', run, { loss: 'Its running steps stop, and no others start.' })
      : null,
    deleteButton(run, 'Its steps, their logs, and artifacts that no other run needs are deleted.'),
  ];
}

export function run(view) {
  const { run, tasks, task, artifacts, others, failedAt } = view;
  const values = (title, all) =>
    section(title, Object.keys(all).length, () => facts(all, 'inline'));
  const done = view.counts.filter(
    (counts) => Object.keys(counts).length && !counts.PENDING && !counts.RUNNING,
  );
  const answers = {
    RUNNING: `has finished ${done.length} of ${view.graph.length} steps`,
    SUCCEEDED: 'has succeeded',
    FAILED: failedAt ? `has failed at ${failedAt}` : 'has failed',
  };
  return [
    heading(
      `${run.title || run.name} ${answers[run.phase] ?? `is ${run.phase.toLowerCase()}`}`,
      [
        sentence(run.detail),
        run.warnings.map((warning) => html`<span class="detail">${sentence(warning)}</span>`),
      ],
      buttons(run),
    ),
    facts({
      Pipeline: view.uploaded
        ? link(view.uploaded, view.uploaded.title || run.pipeline)
        : run.pipeline,
      Schedule: view.schedule && link(view.schedule),
      Namespace: run.namespace,
      User: run.user,
      Created: `${age(run.created)} ago`,
      Duration: took(run),
      Retries: run.retries || null,
    }),
    others.length || view.comparison
      ? html`<div class="actions settings">
          ${comparePicker('Compare with another run', others, MAX_OTHER_RUNS)}
        </div>`
      : null,
    section('Side by side', view.comparison, () => comparison(view.comparison)),
    values('Parameters', view.parameters),
    values('Outputs', view.results),
    section('Steps', view.graph.length, () =>
      graphView(view.graph, view.step, (node) => describeStep(view, node)),
    ),
    section(
      `Step ${task?.label ?? view.graph.find((one) => one.path === view.step)?.name}`,
      view.step,
      () =>
        task ? [tasks.total > 1 ? iterations(view) : null, taskDetails(view)] : 'It has not begun.',
    ),
    section(
      'All artifacts',
      artifacts.some((one) => one.task !== task?.path),
      () => table(ARTIFACT_COLUMNS, artifacts),
    ),
  ];
}
