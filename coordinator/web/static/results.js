// The pages of all jobs and all runs, with the curves of the selected rows beside their table.
import { html } from './vendor/lit-html.js';
import { count, heading } from './format.js';
import {
  CREATED_COLUMN,
  DETAIL_COLUMN,
  DURATION_COLUMN,
  GPUS_COLUMN,
  NAMESPACE_COLUMN,
  RESTARTS_COLUMN,
  STATE_COLUMN,
  USER_COLUMN,
  emptyList,
  jobName,
  listTitle,
} from './lists.js';
import { onDemand } from './loader.js';
import { resultTable } from './result-table.js';
import { listed, withOptions } from './route.js';

/**
 * @typedef {import('./result-table.js').Results} Results
 * @typedef {import('./result-table.js').Column} Column
 *
 * @typedef {object} Overlay
 * @property {{id: string, kind: string, name: string}[]} chosen
 * @property {any[]} sources The curves of the selected rows.
 * @property {boolean} isCut Whether there are more sources than `limit`.
 * @property {number} limit
 */

/** As `MAX_COMPARED_RUNS` in `comparison.rs`. */
const MAX_COMPARED_RUNS = 5;

/**
 * @param {Column} column
 * @param {string} sort
 */
const sorted = (column, sort) => ({ ...column, sort });

const NAME = { title: 'Name', sort: 'name', cell: jobName };
const STATE = sorted(STATE_COLUMN, 'state');
/** @type {Column} */
const NOTE = {
  title: 'Note',
  cell: ({ mark }) => [mark?.isMarked && '(marked)', mark?.note].filter(Boolean).join(' '),
  look: 'long soft',
};
const ORIGIN_AND_TIMES = [
  sorted(DURATION_COLUMN, 'duration'),
  CREATED_COLUMN,
  sorted(USER_COLUMN, 'user'),
];

/**
 * A run's metrics are named `TASK.NAME`. Only the groups above a task have dots in their paths.
 * @param {string} column
 */
function stepMetricTitle(column) {
  const [, task, name] = column.match(/^metric:((?:[\w.-]+\.\d+\/|[\w-]+\/)*[\w-]+)\.(.+)$/) ?? [];
  return task && html`<small>${task}</small>${name}`;
}

/** @param {Overlay} overlay */
function curves({ sources, isCut, limit }) {
  const { module, hasFailed } = onDemand('curves.js');
  if (hasFailed) return html`<p class="notice">The charts cannot be loaded. Reload this page.</p>`;
  if (!module) return null;
  return [
    isCut ? html`<p class="lead">Only the first ${limit} steps and jobs are drawn.</p>` : null,
    (sources.length && module.overlaidCurves(sources, { first: 'loss' })) ||
      html`<p class="lead">The selected rows have reported no curves.</p>`,
  ];
}

/**
 * @param {Overlay} overlay
 * @param {unknown} [action]
 */
function overlaySection(overlay, action) {
  const { chosen } = overlay;
  if (!chosen.length) return null;
  const chip = ({ id, name }) => {
    const others = chosen.filter((other) => other.id !== id).map((other) => other.id);
    const remove = () => location.replace(withOptions({ with: others.join(',') }));
    return html`<button class="chip" aria-label="Remove ${name}" @click=${remove}>
      ${name} ×
    </button>`;
  };
  return html`<section class="panel" aria-label="Curves of the selected rows">
    <div class="actions">
      <h2>${chosen.length} selected</h2>
      ${action} <a class="button" href=${withOptions({ with: '' })}>Clear</a>
    </div>
    <div class="toolbar">${chosen.map(chip)}</div>
    ${curves(overlay)}
  </section>`;
}

/**
 * The curves appear beside the table, so that choosing a row does not move the rows.
 * @param {Results} results
 * @param {Overlay} overlay
 * @param {{before: Column[], after: Column[], titleOf?: typeof stepMetricTitle, action?: unknown}} layout
 */
function withOverlay(results, overlay, { before, after, titleOf, action }) {
  const namespaces = new Set(results.rows.map((row) => row.namespace));
  const namespace = namespaces.size > 1 ? [sorted(NAMESPACE_COLUMN, 'namespace')] : [];
  const last = [...after, ...namespace, DETAIL_COLUMN];
  const choice = { ids: listed('with').filter((id) => id !== 'none'), limit: overlay.limit };
  return html`<div class=${overlay.chosen.length ? 'split' : ''}>
    <div>${resultTable(results, { name: NAME, before, after: last, choice, titleOf })}</div>
    ${overlaySection(overlay, action)}
  </div>`;
}

/** @param {Overlay} overlay */
function compareJobs({ chosen }) {
  const jobs = chosen.filter((one) => !['PipelineRun', 'Experiment'].includes(one.kind));
  const ids = jobs.slice(0, MAX_COMPARED_RUNS).map((one) => one.id);
  if (ids.length < 2) return null;
  return html`<a class="button primary" href="#/diff?with=${ids.join(',')}"
    >Compare ${count(ids.length, 'run')}</a
  >`;
}

/** @param {{table: Results & {jobCount: number}, overlay: Overlay}} view */
export function jobs({ table, overlay }) {
  const after = [
    sorted(GPUS_COLUMN, 'gpus'),
    sorted(RESTARTS_COLUMN, 'restarts'),
    ...ORIGIN_AND_TIMES,
    NOTE,
  ];
  return [
    heading(listTitle('Jobs', table.jobCount)),
    withOverlay(table, overlay, { before: [STATE], after, action: compareJobs(overlay) }),
    emptyList(table, 'No jobs yet. Start one with `muster run FILE`.'),
  ];
}

/**
 * @param {Results} results
 * @param {Overlay} overlay
 */
export function runTable(results, overlay) {
  const runs = overlay.chosen.filter((one) => one.kind === 'PipelineRun').map((one) => one.id);
  const [first, ...others] = runs.slice(0, MAX_COMPARED_RUNS);
  const action = others.length
    ? html`<a class="button primary" href="#/runs/details/${first}?with=${others.join(',')}"
        >Compare ${count(others.length + 1, 'run')}</a
      >`
    : null;
  const pipeline = { title: 'Pipeline', sort: 'pipeline', cell: (run) => run.pipeline };
  return withOverlay(results, overlay, {
    before: [STATE, pipeline],
    after: ORIGIN_AND_TIMES,
    titleOf: stepMetricTitle,
    action,
  });
}

/** @param {{table: Results, overlay: Overlay}} view */
export const runs = ({ table, overlay }) => [
  heading(listTitle('Pipeline runs', table.total)),
  runTable(table, overlay),
  emptyList(
    table,
    'No pipeline runs yet. Start one with `muster pipeline run FILE`, or from an uploaded pipeline.',
  ),
];
