// Tables, with filtering and pagination done by the coordinator.
import { html } from './vendor/lit-html.js';
import {
  age,
  count,
  heading,
  link,
  meter,
  phase,
  rounded,
  sentence,
  timeLeft,
  took,
} from './format.js';
import { listed, route, withOptions } from './route.js';

const ROWS = 50;

/** The heading of a column that sorts the rows when clicked, and reverses them when clicked again. */
function sortingHead({ title, look, sort }, order) {
  const isSorted = sort === order.sort;
  const direction = order.descending ? 'descending' : 'ascending';
  const to = withOptions({ sort, descending: isSorted && !order.descending, from: 0 });
  return html`<th class=${look} aria-sort=${isSorted ? direction : 'none'}>
    <a href=${to}>${title}</a>
  </th>`;
}

/**
 * Renders a table. A column has a `title` and a `cell`; narrow screens hide it if its `look` is
 * "wide". With `sort`, the coordinator can sort by it, and `order` says how the rows are sorted now.
 */
export function table(columns, rows, order) {
  const head = (column) =>
    column.sort ? sortingHead(column, order) : html`<th class=${column.look}>${column.title}</th>`;
  const cells = (row) => columns.map(({ cell, look }) => html`<td class=${look}>${cell(row)}</td>`);
  if (!rows.length) return null;
  return html`<table>
    <thead>
      <tr>
        ${columns.map(head)}
      </tr>
    </thead>
    <tbody>
      ${rows.map(
        (row) =>
          html`<tr>
            ${cells(row)}
          </tr>`,
      )}
    </tbody>
  </table>`;
}

export function filterBox(label) {
  const apply = (event) => location.replace(withOptions({ filter: event.target.value, from: 0 }));
  return html`<input
    type="search"
    aria-label=${label}
    placeholder=${label}
    .value=${route().options.filter ?? ''}
    @input=${apply}
  />`;
}

/** Chooses up to `limit` of the `candidates` for a comparison. The option `with` holds their uids. */
export function comparePicker(label, candidates, limit) {
  const chosen = listed('with');
  const choose = (uids) => location.replace(withOptions({ with: uids.join(',') }));
  const add = ({ target }) => {
    choose([...chosen, target.value]);
    target.value = '';
  };
  const remove = (uid) => {
    const name = candidates.find((one) => one.uid === uid)?.name ?? uid.slice(0, 8);
    const click = () => choose(chosen.filter((other) => other !== uid));
    return html`<button aria-label="Remove ${name}" @click=${click}>${name} ×</button>`;
  };
  const offered =
    chosen.length < limit ? candidates.filter(({ uid }) => !chosen.includes(uid)) : [];
  const select = html`<select aria-label=${label} @change=${add}>
    <option value="">${label}…</option>
    ${offered.map(({ uid, name }) => html`<option value=${uid}>${name}</option>`)}
  </select>`;
  return [offered.length ? select : null, chosen.map(remove)];
}

export function pager({ total, from, rows }) {
  if (rows.length >= total) return null;
  const to = from + rows.length;
  const go = (label, from) => html`<a class="button" href=${withOptions({ from })}>${label}</a>`;
  return html`<p class="actions">
    <small>${from + 1} to ${to} of ${total}</small>
    ${from ? go('Previous', Math.max(0, from - ROWS)) : null} ${to < total ? go('Next', to) : null}
  </p>`;
}

const eventItem = ({ at, warns, message, count }) =>
  html`<li class=${warns ? 'warns' : ''}>
    <small>${age(at)} ago</small
    ><span>${sentence(message)}${count > 1 ? ` (${count} times)` : ''}</span>
  </li>`;

export const eventList = (events) =>
  html`<ol class="events">
    ${events.toReversed().map(eventItem)}
  </ol>`;

function jobState(job) {
  const time = job.ended
    ? `${age(job.ended)} ago`
    : job.since && !job.started
      ? age(job.since)
      : '';
  const end = job.deadline ? `ends within ${timeLeft(job.deadline)}` : '';
  const busy = Number.isFinite(job.busy) && !job.ended ? `GPUs ${job.busy} % busy` : '';
  const detail = /^succeeded$/i.test(job.phase) ? null : sentence(job.detail);
  return html`${phase(job.phase)} <small>${[time, busy, end].filter(Boolean).join(', ')}</small
    ><small class="detail">${detail}</small>`;
}

/** The names of the kinds that own jobs, and of their jobs. */
const OWNERS = {
  Experiment: ['experiment', 'trial'],
  PipelineRun: ['pipeline run', 'step'],
  Notebook: ['notebook'],
  InferenceService: ['service', 'replica'],
};

/** A row with `jobs` stands for that many jobs of one owner. */
function jobName(job) {
  const [owner, part] = OWNERS[job.kind] ?? [];
  const folded = job.ended || !part ? owner : `${owner}, ${count(job.jobs, part)}`;
  return html`${link(job, job.title || job.name)}
    <small class="detail clipped" title=${job.command ?? ''}
      >${job.jobs ? folded : job.command}</small
    >`;
}

export const NAME_COLUMN = { title: 'Name', cell: (one) => link(one, one.title || one.name) };
export const NAMESPACE_COLUMN = {
  title: 'Namespace',
  cell: (one) => one.namespace,
  look: 'short wide',
};
export const USER_COLUMN = { title: 'User', cell: (one) => one.user || '–', look: 'short wide' };
const DURATION_COLUMN = {
  title: 'Duration',
  cell: (one) => took(one) ?? '–',
  look: 'number amount wide',
};

const JOB_COLUMNS = [
  { title: 'Job', cell: jobName },
  NAMESPACE_COLUMN,
  USER_COLUMN,
  {
    title: 'GPUs',
    cell: (job) => (job.jobs && job.ended ? '–' : rounded(job.gpus) || '–'),
    look: 'number',
  },
  { title: 'Ranks', cell: (job) => job.ranks ?? '–', look: 'number wide' },
  { title: 'Restarts', cell: (job) => job.restarts || '–', look: 'number wide' },
  DURATION_COLUMN,
  { title: 'State', cell: jobState, look: 'state' },
];

export const jobTable = (rows) => table(JOB_COLUMNS, rows);

function listHeading(total, what) {
  const { filter } = route().options;
  return heading(
    `There ${total === 1 ? 'is' : 'are'} ${count(total, what)}${filter ? ` with “${filter}”` : ''}`,
  );
}

export function jobs({ jobs }) {
  const only = route().options.only?.match(/^(running|suspended|ended)$/);
  return [
    listHeading(jobs.total, only ? `${only[0]} job` : 'job'),
    filterBox('Name, namespace, kind or state'),
    jobTable(jobs.rows),
    pager(jobs),
  ];
}

const STATE_COLUMN = {
  title: 'State',
  cell: (one) =>
    html`${phase(one.phase)} <small>${one.ended && `${age(one.ended)} ago`}</small
      ><small class="detail">${/^succeeded$/i.test(one.phase) ? null : one.detail}</small>`,
  look: 'state',
};

export const objectList = (what, columns, objects) => [
  listHeading(objects.total, what),
  filterBox('Name or namespace'),
  table(columns, objects.rows),
  pager(objects),
];

const progress = ({ finished, budget }) =>
  budget ? meter(finished, budget, `${finished} of ${budget}`) : finished;

const EXPERIMENT_COLUMNS = [
  NAME_COLUMN,
  NAMESPACE_COLUMN,
  {
    title: 'Best result',
    cell: ({ best, metric }) => (best ? html`${rounded(best)} <small>${metric}</small>` : '–'),
  },
  { title: 'Trials', cell: progress, look: 'wide' },
  DURATION_COLUMN,
  STATE_COLUMN,
];

export const experiments = (view) => objectList('experiment', EXPERIMENT_COLUMNS, view.objects);

function runResult({ pipeline, metrics }) {
  const values = Object.entries(metrics).map(
    ([name, value]) => `${name.split('.').at(-1)} ${rounded(value)}`,
  );
  return html`${pipeline || '–'}<small class="detail clipped">${values.join(', ')}</small>`;
}

const RUN_COLUMNS = [
  NAME_COLUMN,
  { title: 'Pipeline and metrics', cell: runResult, look: 'wide' },
  NAMESPACE_COLUMN,
  USER_COLUMN,
  DURATION_COLUMN,
  STATE_COLUMN,
];

export const runTable = (rows) => table(RUN_COLUMNS, rows);

export const runs = (view) => objectList('pipeline run', RUN_COLUMNS, view.objects);
