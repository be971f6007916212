// Tables, with filtering and pagination done by the coordinator.
import { html } from './vendor/lit-html.js';
import {
  age,
  count,
  heading,
  link,
  meter,
  phase,
  figure,
  number,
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
  const descending = isSorted ? !order.descending : sort === 'created';
  const to = withOptions({ sort, descending, from: 0 });
  return html`<th class=${look} aria-sort=${isSorted ? direction : 'none'}>
    <a href=${to}>${title}</a>
  </th>`;
}

const isEmpty = (content) => [null, undefined, '', '–'].includes(content);

/** Gives a cell whose text is cut off a tooltip with all of it. */
function revealClipped({ target }) {
  const cell = target.closest('td, th');
  if (cell) cell.title = cell.scrollWidth > cell.clientWidth ? cell.innerText : '';
}

/**
 * Renders a table with one line for each row. A column has a `title` and a `cell`, and is left out
 * if all its cells are empty. Narrow screens hide it if its `look` is "wide". With `sort`, the
 * coordinator can sort by it, and `order` says how the rows are sorted now.
 */
export function table(columns, rows, order) {
  if (!rows.length) return null;
  const filled = columns
    .map((column) => ({ ...column, cells: rows.map((row) => column.cell(row)) }))
    .filter(
      (column) =>
        column.isKept || (order && column.sort === order.sort) || !column.cells.every(isEmpty),
    );
  const head = (column) =>
    column.sort ? sortingHead(column, order) : html`<th class=${column.look}>${column.title}</th>`;
  const line = (_, index) =>
    html`<tr>
      ${filled.map(({ cells, look }) => html`<td class=${look}>${cells[index]}</td>`)}
    </tr>`;
  return html`<div class="table" tabindex="0" @mouseover=${revealClipped}>
    <table>
      <thead>
        <tr>
          ${filled.map(head)}
        </tr>
      </thead>
      <tbody>
        ${rows.map(line)}
      </tbody>
    </table>
  </div>`;
}

export function filterBox(label, option = 'filter') {
  const apply = (event) => location.replace(withOptions({ [option]: event.target.value, from: 0 }));
  return html`<input
    type="search"
    aria-label=${label}
    placeholder=${label}
    .value=${route().options[option] ?? ''}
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

export function pager({ total, from, rows }, option = 'from') {
  if (rows.length >= total) return null;
  const to = from + rows.length;
  const go = (label, from) =>
    html`<a class="button" href=${withOptions({ [option]: from })}>${label}</a>`;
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

/** Says why a row is in its state, or else what it runs. */
function detailOf(one) {
  const isLive = !one.ended;
  const notes = [
    isLive && Number.isFinite(one.busy) && `GPUs ${one.busy} % busy`,
    one.deadline && `ends within ${timeLeft(one.deadline)}`,
    !/^succeeded$/i.test(one.phase) && one.detail,
  ];
  const text = notes.filter(Boolean).join(' · ');
  // The cause of a failure is at the end of its text.
  if (text && one.phase === 'Failed') return html`<span class="cause">${sentence(text)}</span>`;
  if (text) return sentence(text);
  return one.command ? html`<code>${one.command}</code>` : null;
}

/** The names of the kinds that own jobs, and of their jobs. */
const OWNERS = {
  Experiment: ['experiment', 'job'],
  PipelineRun: ['pipeline run', 'step'],
  Notebook: ['notebook'],
  Tensorboard: ['TensorBoard'],
  InferenceService: ['service', 'replica'],
};

/** A row with `jobs` stands for that many jobs of one owner; one with `childCount` lists them. */
export function jobName(job) {
  const [owner, part] = OWNERS[job.kind] ?? [];
  const jobs = job.childCount ?? (job.ended ? 0 : job.jobs);
  const note = jobs && part ? count(jobs, part) : owner;
  const title = job.title && job.title !== job.name ? job.title : null;
  return html`${link(job)}<small class="detail"
      >${[title, note].filter(Boolean).join(' · ')}</small
    >`;
}

const ago = (time) =>
  time && html`<span title=${new Date(time).toLocaleString('en-GB')}>${age(time)} ago</span>`;

export const NAME_COLUMN = { title: 'Name', cell: (one) => link(one, one.title || one.name) };
export const NAMESPACE_COLUMN = { title: 'Namespace', cell: (one) => one.namespace, look: 'wide' };
export const USER_COLUMN = { title: 'User', cell: (one) => one.user, look: 'wide' };
export const STATE_COLUMN = { title: 'Status', cell: (one) => phase(one.phase) };
export const DETAIL_COLUMN = { title: 'Details', cell: detailOf, look: 'long soft' };
export const DURATION_COLUMN = { title: 'Duration', cell: took, look: 'number wide' };
export const CREATED_COLUMN = {
  title: 'Created',
  sort: 'created',
  cell: (one) => ago(one.created),
  look: 'number wide',
};
export const GPUS_COLUMN = {
  title: 'GPUs',
  cell: (job) => (job.gpus && !(job.jobs && job.ended) ? number(job.gpus) : null),
  look: 'number',
};
export const RESTARTS_COLUMN = {
  title: 'Restarts',
  cell: (job) => job.restarts || null,
  look: 'number wide',
};

/** `buttons` returns a list, with `null` for those that a row does not have. */
export const actionsColumn = (buttons) => ({
  title: 'Actions',
  cell: (one) =>
    buttons?.(one)?.some(Boolean) ? html`<div class="actions">${buttons(one)}</div>` : null,
});

const ENDED_COLUMN = { title: 'Finished', cell: (one) => ago(one.ended), look: 'number wide' };

const JOB_COLUMNS = [
  { title: 'Job', cell: jobName },
  STATE_COLUMN,
  { title: 'Finding', cell: (job) => job.finding, look: 'soft' },
  GPUS_COLUMN,
  { title: 'Replicas', cell: (job) => job.ranks, look: 'number wide' },
  {
    title: 'Ranks',
    cell: (job) => (job.processes > job.ranks ? job.processes : null),
    look: 'number wide',
  },
  RESTARTS_COLUMN,
  DURATION_COLUMN,
  ENDED_COLUMN,
  USER_COLUMN,
  NAMESPACE_COLUMN,
  DETAIL_COLUMN,
];

export const jobTable = (rows) => table(JOB_COLUMNS, rows);

export function listTitle(name, total) {
  const { filter, only, age } = route().options;
  if (filter || only || age) return { name, note: `${total} matching` };
  return { name, note: total && `${total} total` };
}

/** Says how to fill a list that is empty without a filter. */
export function emptyList({ total, unread = 0 }, advice) {
  const { filter, only, age } = route().options;
  const isEmpty = !total && !unread && !filter && !only && !age;
  return isEmpty && advice ? html`<p class="empty">${sentence(advice)}</p>` : null;
}

export const objectList = (title, columns, objects, advice, buttons) => [
  heading(listTitle(title, objects.total), undefined, buttons),
  objects.total || route().options.filter
    ? html`<div class="toolbar">${filterBox('Filter by name or namespace')}</div>`
    : null,
  table(columns, objects.rows),
  emptyList(objects, advice),
  pager(objects),
];

const progress = ({ finished, budget }) =>
  budget ? meter(finished, budget, `${finished} of ${budget}`) : finished;

const EXPERIMENT_COLUMNS = [
  NAME_COLUMN,
  { title: 'Status', cell: (one) => phase(one.stopped ? 'Stopped' : one.phase) },
  {
    title: 'Best result',
    cell: ({ best, metric }) => best && html`${figure(best)} <small>${metric}</small>`,
  },
  { title: 'Trials', cell: progress, look: 'wide' },
  { title: 'Algorithm', cell: (one) => one.algorithm, look: 'wide' },
  DURATION_COLUMN,
  ENDED_COLUMN,
  USER_COLUMN,
  NAMESPACE_COLUMN,
  DETAIL_COLUMN,
];

export const experiments = ({ objects }) =>
  objectList(
    'Experiments',
    EXPERIMENT_COLUMNS,
    objects,
    'No experiments yet. Start one with `muster search NAME=RANGE --minimize METRIC -- COMMAND`.',
  );
