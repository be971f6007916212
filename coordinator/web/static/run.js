// The page of a pipeline run: its progress, the step that failed, and its artifacts.
import { html } from './vendor/lit-html.js';
import { againButton, button, deleteButton } from './actions.js';
import { artifactItem, artifactName } from './artifacts.js';
import { comparison } from './comparison.js';
import { overlaidCurves } from './curves.js';
import { editorLink } from './drafts.js';
import {
  age,
  facts,
  figure,
  heading,
  link,
  phase,
  phaseName,
  rounded,
  section,
  sentence,
  took,
  warningList,
} from './format.js';
import { graphView } from './graph.js';
import { comparePicker, pager, table } from './lists.js';
import { logView } from './log.js';
import { withOptions } from './route.js';

const ACTIVE_STATES = ['RUNNING', 'QUEUED', 'PENDING'];
/** A step in a loop shows the first of these states that any iteration has. */
const STATES = ['FAILED', ...ACTIVE_STATES, 'CANCELED', 'SUCCEEDED', 'CACHED', 'SKIPPED'];
const MAX_OTHER_RUNS = 4;

function describeStep(view, step) {
  const index = view.graph.indexOf(step);
  const counts = view.counts[index];
  const all = Object.values(counts).reduce((sum, n) => sum + n, 0);
  const state =
    STATES.find((state) => counts[state]) ?? (isActive(view.run) ? 'PENDING' : 'SKIPPED');
  const time = took(view.times[index]);
  const text = `${all > 1 ? `${counts[state]} of ${all} ` : ''}${state.toLowerCase()}${time ? `, ${time}` : ''}`;
  return {
    look: phaseName(state),
    href: withOptions({ step: step.path, task: '', from: 0 }),
    // The title of a frame needs the room, and its steps show their states.
    text: step.frame && state === 'SUCCEEDED' ? '' : text,
  };
}

function iterations({ tasks, task }) {
  const name = ({ path, label }) =>
    path === task.path
      ? html`<b>${label}</b>`
      : html`<a href=${withOptions({ task: path })}>${label}</a>`;
  const columns = [
    { title: 'Iteration', cell: name },
    { title: 'Item', cell: (one) => one.items.join(', '), look: 'item' },
    { title: 'Status', cell: (one) => phase(one.phase) },
    { title: 'Duration', cell: (one) => took(one.times), look: 'number' },
  ];
  return html`<div class="iterations">${table(columns, tasks.rows)}</div>
    ${pager(tasks)}`;
}

/** An artifact is shown as the output that it came from, and its location as a tooltip. */
function inputValue({ value, uris, producer }) {
  if (!producer) return value ?? uris;
  const { step, task, name, output } = producer;
  const to = withOptions({ step, task, from: 0 });
  const origin = html`<a href=${to} title=${uris ?? ''}>${name} → ${output}</a>`;
  return uris === undefined ? html`${value} <small>from ${origin}</small>` : origin;
}

const figures = (values) =>
  Object.fromEntries(Object.entries(values).map(([name, value]) => [name, figure(value)]));

const attemptItem = ({ job, detail }) =>
  html`<li>${link(job)} <small>${sentence(detail)}</small></li>`;

/** The error of a failed step is shown without the compiler's names of the groups around it. */
const leadOf = (run, failure) => (failure && run.detail?.endsWith(failure) ? failure : run.detail);

function taskDetails({ run, task, failure }) {
  const { phase: state, detail, job, log, times, inputs, outputs, artifacts, curves } = task;
  const values = (title, all) =>
    Object.keys(all).length ? [html`<h3>${title}</h3>`, facts(all, 'pairs')] : null;
  // A step that has succeeded is opened for its results, and any other for its log.
  const hasResults = ['SUCCEEDED', 'CACHED'].includes(state);
  // The top of the page already shows the error that has failed the run.
  const reason = detail ?? (['RUNNING', 'QUEUED'].includes(state) ? job?.detail : '');
  const isShownAbove = state === 'FAILED' && reason === leadOf(run, failure);
  const plots = curves && overlaidCurves([curves], { first: 'loss' });
  return html`${facts({ Status: phase(state), Duration: took(times), Job: job && link(job) }, 'inline')}
  ${reason && !isShownAbove ? html`<p class="lead">${sentence(reason)}</p>` : null}
  ${log && !hasResults ? logView(log, job.phase) : null}
  ${
    task.attempts?.length
      ? html`<h3>Previous attempts</h3>
          <ul>
            ${task.attempts.map(attemptItem)}
          </ul>`
      : null
  }
  ${values('Inputs', Object.fromEntries(inputs.map((input) => [input.name, inputValue(input)])))}
  ${values('Outputs', figures(outputs))} ${plots ? [html`<h3>Curves</h3>`, plots] : null}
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
    run.verbs.includes('create') ? html`<a class="button" href=${editorLink(run)}>Edit</a>` : null,
    againButton(run),
    may && isActive(run)
      ? button('Terminate', run, { loss: 'Its running steps stop, and no others start.' })
      : null,
    deleteButton(run, 'Its steps, their logs, and artifacts that no other run needs are deleted.'),
  ];
}

const queuedStep = ({ label, job }) =>
  html`<p class="notice Waiting">Step "${link(job, label)}" is queued: ${sentence(job.detail)}</p>`;

function stepPanel(view) {
  const { tasks, task, step, graph } = view;
  const selected = graph.find((one) => one.path === step);
  if (!selected) {
    return html`<p class="lead">Select a step to see its inputs, results and log.</p>`;
  }
  return html`<h2>${selected.frame ? selected.name : `Step ${task?.label ?? selected.name}`}</h2>
    ${task ? [tasks.total > 1 ? iterations(view) : null, taskDetails(view)] : 'Not started.'}`;
}

export function run(view) {
  const { run, task, artifacts, others, failedAt } = view;
  const values = (title, all) =>
    Object.keys(all).length
      ? html`<section>
          <h2>${title}</h2>
          ${facts(figures(all), 'inline')}
        </section>`
      : null;
  const steps = view.counts.filter((_, index) => !view.graph[index].frame);
  const done = steps.filter(
    (counts) => Object.keys(counts).length && !ACTIVE_STATES.some((state) => counts[state]),
  );
  const notes = {
    RUNNING: `${done.length} of ${steps.length} steps finished`,
    FAILED: failedAt && `at step "${failedAt}"`,
  };
  return [
    heading(
      { name: run.title || run.name, state: run.phase, note: notes[run.phase] },
      sentence(leadOf(run, view.failure)),
      buttons(run),
    ),
    view.queued.map(queuedStep),
    warningList(view.warnings),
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
      Artifacts: artifacts.length
        ? html`<a href="#/lineage/${run.namespace}/${run.name}">Lineage</a>`
        : null,
    }),
    html`<div class="run-values">
      <div>${values('Parameters', view.parameters)}${values('Outputs', view.results)}</div>
      <div class="actions">
        ${comparePicker('Compare with another run', others, MAX_OTHER_RUNS)}
      </div>
    </div>`,
    section('Comparison', view.comparison, () => comparison(view.comparison)),
    html`<div class="split run-steps">
      ${graphView(view.graph, { selected: view.step, describe: (step) => describeStep(view, step) })}
      <section class="panel">${stepPanel(view)}</section>
    </div>`,
    section(
      'All artifacts',
      artifacts.some((one) => one.task !== task?.path),
      () => table(ARTIFACT_COLUMNS, artifacts),
    ),
  ];
}
