// The page of an experiment, with its best trial and the progress of its search, and that of a trial.
import { html } from './vendor/lit-html.js';
import { againButton, button, deleteButton, hasEnded, perform } from './actions.js';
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
  figure,
  number,
  section,
  sentence,
  took,
  warningList,
} from './format.js';
import { DETAIL_COLUMN, DURATION_COLUMN, STATE_COLUMN } from './lists.js';
import { logView } from './log.js';
import { resultTable } from './result-table.js';
import { listed, pageOf, route } from './route.js';

/** As the gap of `.halves`. */
const CHART_GAP = 32;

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
      >Max trials <input name="count" type="number" min="1" required .value=${experiment.budget}
    /></label>
    <button>Set</button>
  </form>`;
}

function charts(view) {
  const room = document.querySelector('main').clientWidth;
  const isPaired = room >= 1000 && view.parameters.length <= 4;
  const width = isPaired ? Math.floor((room - CHART_GAP) / 2) : room;
  const share = ([name, part]) => [name, meter(part, 1)];
  const choose = (event) => {
    bestPercent = event.target.value;
    redraw();
  };
  return html`<div class="halves">
      <section .style=${`width: ${width}px`}>
        <h2>Optimization history</h2>
        ${history(view, width)}
      </section>
      <section .style=${`width: ${width}px`}>
        <h2>Parallel coordinates</h2>
        ${parallel(view, width, bestPercent)}
        <label class="actions"
          ><input type="range" min="1" .value=${bestPercent} @input=${choose} />Highlight the best
          ${bestPercent} %</label
        >
      </section>
    </div>
    <h2>Parameter importance</h2>
    ${
      view.importance.some(([, part]) => part)
        ? facts(Object.fromEntries(view.importance.map(share)), 'pairs')
        : html`<p class="lead">The trials so far do not show which parameters matter.</p>`
    }`;
}

function searchButtons(experiment) {
  if (!experiment.verbs.includes('patch') || hasEnded(experiment) || experiment.stopped)
    return null;
  const loss =
    'Its running trials are stopped, and it cannot continue. The results so far are kept.';
  return [
    button(experiment.suspended ? 'Resume' : 'Suspend', experiment),
    button('Stop', experiment, { loss }),
  ];
}

/** A trial is judged by a metric's minimum, maximum or latest value, as the objective says. */
function metricTitle(name, strategies) {
  const strategy = strategies?.find((one) => one.name === name)?.value;
  return strategy ? `${name} (${strategy})` : name;
}

function trialTable({ trials, objective, strategies, curves, maxOverlaid }, hasCurves) {
  const titleOf = (column) => {
    if (column === `metric:${objective.metric}`) return null;
    const [, metric] = column.match(/^metric:(.*)/s) ?? [];
    return metric && metricTitle(metric, strategies);
  };
  const result = {
    title: objective.metric,
    sort: 'result',
    look: 'value metric number',
    cell: (trial) => html`<b>${figure(trial.result)}</b>`,
  };
  const ids = route().options.with ? listed('with') : curves.map((one) => String(one.number));
  const table = resultTable(trials, {
    name: {
      title: 'Trial',
      sort: 'number',
      cell: (trial) => html`<span class="indent">${trial.number}</span> ${link(trial)}`,
    },
    before: [{ ...STATE_COLUMN, sort: 'state' }, result],
    after: [{ ...DURATION_COLUMN, sort: 'duration' }, DETAIL_COLUMN],
    choice: hasCurves && { ids: ids.filter((id) => id !== 'none'), limit: maxOverlaid },
    menus: ['only'],
    titleOf,
  });
  return html`<div class="brief">${table}</div>`;
}

function curveSection({ curves, objective }) {
  const sources = curves.map((one) => ({ ...one, name: `trial ${one.number}` }));
  const hasLines = curves.some((one) =>
    Object.values(one.curves).some((points) => points.length > 1),
  );
  const title = route().options.with
    ? 'Curves of the selected trials'
    : 'Curves of the best and running trials';
  return section(title, hasLines, () => overlaidCurves(sources, { first: objective.metric }));
}

function failure({ detail, log }) {
  const gone = html`<p>
    Its log was deleted with its job. <code>trialTemplate.retain: true</code> keeps both.
  </p>`;
  return log ? logView(log) : [html`<p class="notice">${detail}</p>`, gone];
}

const figures = (values) =>
  Object.fromEntries(Object.entries(values).map(([name, value]) => [name, figure(value)]));

const bestTrial = (experiment, best) =>
  html`<div class="summary">
    <div class="figures">${facts({ 'Best trial': best.name })}${facts(figures(best.values))}</div>
    <div class="actions">
      ${againButton({ ...experiment, kind: 'Trial', name: best.name }, 'View manifest')}
      <a class="button" href=${pageOf(best)}>View trial</a>
    </div>
  </div>`;

function waits({ experiment: { waitingFor }, queued }) {
  return [
    waitingFor && waitingFor !== queued?.reason && `Waiting: ${waitingFor}`,
    queued && `${count(queued.count, 'trial')} queued: ${queued.reason}`,
  ].filter(Boolean);
}

export function experiment(view) {
  const { experiment, best, objective, started, failed, lastFailed } = view;
  const note = best && `best ${objective.metric} ${number(best.result)}`;
  const since =
    best && started > best.number + 1
      ? ` No improvement in the last ${count(started - best.number, 'trial')}.`
      : '';
  const lead = html`${phase(experiment.stopped ? 'Stopped' : experiment.phase)} with
  ${count(started, 'trial')}${failed ? `, ${failed} failed` : ''}.${since}
  ${hasEnded(experiment) ? experiment.detail : null}`;
  return [
    heading({ name: experiment.name, note }, lead, [
      budgetForm(experiment),
      searchButtons(experiment),
      againButton(experiment),
      deleteButton(experiment, 'Its trials stop, and all their results are deleted.'),
    ]),
    warningList(waits(view)),
    warningList(experiment.warnings),
    best && bestTrial(experiment, best),
    section('Trials', started, () => {
      const curves = curveSection(view);
      return html`<div class=${curves ? 'split' : ''}>
        <div>${trialTable(view, curves || route().options.with)}</div>
        ${curves && html`<div class="panel">${curves}</div>`}
      </div>`;
    }),
    best && charts(view),
    section(`Last failed trial: ${lastFailed?.name}`, lastFailed, () => failure(lastFailed)),
  ];
}

export function trial({ trial, owner, source, job, log }) {
  const assignments = Object.fromEntries(
    (trial.assignments ?? []).map((one) => [one.name, one.value]),
  );
  const metrics = Object.entries(trial.metrics).map(([name, value]) => [
    metricTitle(name, trial.strategies),
    figure(value),
  ]);
  const sources = [{ ...source, name: trial.name }];
  const hasLines = Object.values(source.curves).some((points) => points.length > 1);
  return [
    heading(
      { name: trial.name, state: trial.phase },
      ['Succeeded', 'Running'].includes(trial.phase) ? null : sentence(trial.detail),
      againButton(trial, 'View manifest'),
    ),
    html`<div class="summary">
      ${facts({
        Experiment: owner && link(owner),
        Namespace: trial.namespace,
        Duration: took(trial),
        Job: job && link(job),
      })}${facts(Object.fromEntries(metrics))}
    </div>`,
    section('Parameters', Object.keys(assignments).length, () => facts(assignments, 'pairs')),
    section('Curves', hasLines, () => overlaidCurves(sources, { first: trial.metric })),
    section('Log', log, () => logView(log, job.phase)),
  ];
}
