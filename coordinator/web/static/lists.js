// Tables, with filtering and pagination done by the coordinator.
import { html } from './vendor/lit-html.js';
import { hasEnded } from './actions.js';
import { age, count, heading, link, phase, sentence, timeLeft } from './format.js';
import { route, withOptions } from './route.js';

const ROWS = 50;

/**
 * Renders a table. A column has a `title` and a `cell`; narrow screens hide it if its `look` is
 * "wide".
 */
export function table(columns, rows) {
  const head = ({ title, look }) => html`<th class=${look}>${title}</th>`;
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

export function pager({ total, from, rows }) {
  if (rows.length >= total) return null;
  const to = from + rows.length;
  const go = (label, from) => html`<a class="button" href=${withOptions({ from })}>${label}</a>`;
  return html`<p class="actions">
    <small>${from + 1} to ${to} of ${total}</small>
    ${from ? go('Previous', Math.max(0, from - ROWS)) : null} ${to < total ? go('Next', to) : null}
  </p>`;
}

function jobState(job) {
  const time = age(job.since) + (hasEnded(job) ? ' ago' : '');
  const end = job.deadline ? `, ends within ${timeLeft(job.deadline)}` : '';
  const detail = job.phase === 'Succeeded' ? null : sentence(job.detail);
  return html`${phase(job.phase)} <small>${time}${end}</small
    ><small class="detail">${detail}</small>`;
}

const JOB_COLUMNS = [
  { title: 'Job', cell: link },
  { title: 'Namespace', cell: (job) => job.namespace, look: 'short wide' },
  { title: 'User', cell: (job) => job.user || '–', look: 'short wide' },
  { title: 'GPUs', cell: (job) => job.gpus || '–', look: 'number' },
  { title: 'Ranks', cell: (job) => job.ranks, look: 'number wide' },
  { title: 'Restarts', cell: (job) => job.restarts || '–', look: 'number wide' },
  { title: 'State', cell: jobState, look: 'long' },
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

const OBJECT_COLUMNS = [
  { title: 'Name', cell: (one) => link(one, one.title || one.name) },
  { title: 'Namespace', cell: (one) => one.namespace, look: 'short wide' },
  { title: 'Age', cell: (one) => age(one.created), look: 'number' },
  {
    title: 'State',
    cell: (one) => html`${phase(one.phase)}<small class="detail">${one.detail}</small>`,
    look: 'long',
  },
];

function objectList(what, objects) {
  return [
    listHeading(objects.total, what),
    filterBox('Name or namespace'),
    table(OBJECT_COLUMNS, objects.rows),
    pager(objects),
  ];
}

export const experiments = (view) => objectList('experiment', view.objects);

export const runs = (view) => objectList('pipeline run', view.objects);
