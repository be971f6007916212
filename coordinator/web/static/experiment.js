// The page of an experiment: its best trial and the progress of its search.
import { html } from './vendor/lit-html.js';
import { againButton, deleteButton, hasEnded, perform } from './actions.js';
import { history, parallel } from './charts.js';
import { redraw } from './connection.js';
import { count, facts, heading, link, phase, rounded, section } from './format.js';
import { filterBox, pager, table } from './lists.js';
import { logView } from './log.js';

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
  const share = ([name, part]) => [
    name,
    html`<meter aria-label=${name} value=${part}></meter> ${Math.round(part * 100)} %`,
  ];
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
    <h2>Importance: how much of the differences each parameter explains alone</h2>
    ${facts(Object.fromEntries(view.importance.map(share)), 'pairs')}`;
}

function trialTable({ trials, objective }) {
  const values = (trial) =>
    Object.entries(trial.values)
      .map(([name, value]) => `${name}=${rounded(value)}`)
      .join(', ');
  const columns = [
    { title: 'No.', cell: (trial) => trial.number, look: 'number wide' },
    { title: 'Trial', cell: (trial) => (trial.job ? link(trial.job) : trial.name) },
    { title: objective.metric, cell: (trial) => rounded(trial.result) ?? '–' },
    { title: 'Parameters', cell: values, look: 'long wide' },
    { title: 'State', cell: (trial) => phase(trial.phase) },
  ];
  return [filterBox('Name or state'), table(columns, trials.rows), pager(trials)];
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
      </p>`,
    ]),
    best && charts(view),
    section('Trials', started, () => trialTable(view)),
    section(`The last trial that failed: ${lastFailed?.name}`, lastFailed, () =>
      failure(lastFailed),
    ),
  ];
}
