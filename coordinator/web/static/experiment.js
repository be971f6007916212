// The page of an experiment, with its best trial and the progress of its search, and that of a trial.
import { html } from './vendor/lit-html.js';
import { againButton, deleteButton, hasEnded, perform } from './actions.js';
import { history, parallel } from './charts.js';
import { redraw } from './connection.js';
import { overlaidCurves } from './curves.js';
import {
  count,
  facts,
  heading,
  link,
  meter,
  phase,
  rounded,
  section,
  sentence,
  took,
} from './format.js';
import { filterBox, pager, table } from './lists.js';
import { logView } from './log.js';
import { pageOf, route, withOptions } from './route.js';

const MAX_OVERLAID = 8;

let bestPercent = 10;

function budgetForm(experiment) {
  const canGoOn = !hasEnded(experiment) || (experiment.resumes && experiment.phase !== 'Failed');
  if (!experiment.verbs.includes('patch') || !canGoOn) return null;
  const change = (event) => {
    event.preventDefault();
    perform('budget', experiment, { count: event.target.elements.count.value });
  };
  return html`<form class="actions" @submit=${change}>
    <label
      >Trials at most
      <input name="count" type="number" min="1" required .value=${experiment.budget}
    /></label>
    <button>Set</button>
  </form>`;
}

function charts(view) {
  const width = document.querySelector('main').clientWidth;
  const share = ([name, part]) => [name, meter(part, 1)];
  const choose = (event) => {
    bestPercent = event.target.value;
    redraw();
  };
  return html`<h2>History: each trial, and the best until then</h2>
    ${history(view, width)}
    <h2>Parallel coordinates</h2>
    ${parallel(view, width, bestPercent)}
    <label class="actions"
      ><input type="range" min="1" .value=${bestPercent} @input=${choose} />The best ${bestPercent}
      % in colour</label
    >
    <h2>Importance: the share of the differences that each parameter accounts for</h2>
    ${
      view.importance.some(([, part]) => part)
        ? facts(Object.fromEntries(view.importance.map(share)), 'pairs')
        : html`<p class="lead">The trials so far do not show which parameters matter.</p>`
    }`;
}

function curveBox({ curves }, trial) {
  const shown = curves.map((one) => one.number);
  const isShown = shown.includes(trial.number);
  const toggle = () => {
    const numbers = isShown
      ? shown.filter((one) => one !== trial.number)
      : [...shown, trial.number];
    location.replace(withOptions({ with: numbers.slice(-MAX_OVERLAID).join(',') || 'none' }));
  };
  return html`<input
    type="checkbox"
    aria-label="Curves of trial ${trial.number}"
    .checked=${isShown}
    @change=${toggle}
  />`;
}

/** A trial is judged by a metric's minimum, maximum or latest value, as the objective says. */
function metricTitle(name, strategies) {
  const strategy = strategies?.find((one) => one.name === name)?.value;
  return strategy ? `${name} (${strategy})` : name;
}

function trialTable(view) {
  const { trials, objective, parameters, metrics } = view;
  const { options } = route();
  const order = options.sort
    ? { sort: options.sort, descending: Boolean(options.descending) }
    : { sort: 'result', descending: objective.maximizes };
  const valueColumn = (kind, field) => (name) => ({
    title: kind === 'metric' ? metricTitle(name, view.strategies) : name,
    sort: `${kind}:${name}`,
    cell: (trial) =>
      Object.hasOwn(trial[field], name) && trial[field][name] !== 'unavailable'
        ? rounded(trial[field][name])
        : '–',
  });
  const columns = [
    { title: 'Curve', cell: (trial) => curveBox(view, trial) },
    {
      title: 'Trial',
      sort: 'number',
      cell: (trial) => html`${trial.number} <small>${link(trial)}</small>`,
    },
    {
      title: objective.metric,
      sort: 'result',
      cell: (trial) => html`<b>${rounded(trial.result) ?? '–'}</b>`,
    },
    ...(metrics ?? [])
      .filter((name) => name !== objective.metric)
      .map(valueColumn('metric', 'metrics')),
    ...parameters.map(valueColumn('parameter', 'values')),
    { title: 'Duration', sort: 'duration', cell: (trial) => took(trial) ?? '–' },
    { title: 'State', sort: 'state', cell: (trial) => phase(trial.phase) },
  ];
  return html`${filterBox('Name or state')}
    <div class="grid scrolls" tabindex="0" role="group" aria-label="Trials">
      ${table(columns, trials.rows, order)}
    </div>
    ${pager(trials)}`;
}

function curveSection({ curves, objective }) {
  const sources = curves.map((one) => ({ ...one, name: `trial ${one.number}` }));
  const hasLines = curves.some((one) =>
    Object.values(one.curves).some((points) => points.length > 1),
  );
  const title = route().options.with
    ? 'Curves of the chosen trials'
    : 'Curves of the best and the running trials';
  return section(title, hasLines, () => overlaidCurves(sources, { first: objective.metric }));
}

function failure({ detail, log }) {
  const gone = html`<p>
    Its log was deleted with its job. <code>trialTemplate.retain: true</code> keeps both.
  </p>`;
  return [html`<p class="lead">${detail}</p>`, log ? logView(log) : gone];
}

export function experiment(view) {
  const { experiment, best, objective, started, failed, lastFailed } = view;
  const answer = best
    ? `The best ${objective.metric} of ${experiment.name} is ${rounded(best.result)}`
    : `${experiment.name} has no result${hasEnded(experiment) ? '' : ' yet'}`;
  const since =
    best && started > best.number + 1
      ? ` Nothing better in the last ${count(started - best.number, 'trial')}.`
      : '';
  const lead = html`${phase(experiment.phase)} with
  ${count(started, 'trial')}${failed ? `, ${failed} failed` : ''}.${since}
  ${hasEnded(experiment) ? experiment.detail : null}`;
  return [
    heading(answer, lead, [
      againButton(experiment),
      deleteButton(experiment, 'Its trials stop, and all their results are deleted.'),
    ]),
    budgetForm(experiment),
    section(`Best trial: ${best?.name}`, best, () => [
      facts(best.values),
      html`<p class="actions">
        ${againButton({ ...experiment, kind: 'Trial', name: best.name }, 'Open its manifest')}
        <a class="button" href=${pageOf(best)}>Open the trial</a>
      </p>`,
    ]),
    curveSection(view),
    section(count(started, 'trial'), started, () => trialTable(view)),
    best && charts(view),
    section(`The last trial that failed: ${lastFailed?.name}`, lastFailed, () =>
      failure(lastFailed),
    ),
  ];
}

const TRIAL_ANSWERS = {
  Created: 'waits',
  Running: 'is running',
  Succeeded: 'has succeeded',
  Failed: 'has failed',
  EarlyStopped: 'was stopped early',
  MetricsUnavailable: 'has reported no result',
};

export function trial({ trial, owner, curves, job, log }) {
  const assignments = Object.fromEntries(
    (trial.assignments ?? []).map((one) => [one.name, one.value]),
  );
  const metrics = Object.entries(trial.metrics).map(([name, value]) => [
    metricTitle(name, trial.strategies),
    rounded(value),
  ]);
  const sources = [{ name: trial.name, axis: 'report', curves }];
  const hasLines = Object.values(curves ?? {}).some((points) => points.length > 1);
  return [
    heading(
      `${trial.name} ${TRIAL_ANSWERS[trial.phase] ?? `is ${trial.phase.toLowerCase()}`}`,
      ['Succeeded', 'Running'].includes(trial.phase) ? null : sentence(trial.detail),
      againButton(trial, 'Open its manifest'),
    ),
    facts({
      Experiment: owner && link(owner),
      Namespace: trial.namespace,
      Duration: took(trial),
      Job: job && link(job),
    }),
    facts(Object.fromEntries(metrics)),
    section('Parameters', Object.keys(assignments).length, () => facts(assignments, 'pairs')),
    section('Curves', hasLines, () => overlaidCurves(sources, { first: trial.metric })),
    section('Log', log, () => logView(log, job.phase)),
  ];
}
