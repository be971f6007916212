// InferenceServices: their revisions, replicas and traffic.
import { html } from './vendor/lit-html.js';
import { deleteButton } from './actions.js';
import { printable } from './connection.js';
import { age, count, facts, heading, link, meter, phase, section, sentence } from './format.js';
import {
  DETAIL_COLUMN,
  NAME_COLUMN,
  NAMESPACE_COLUMN,
  STATE_COLUMN,
  eventList,
  objectList,
  pager,
  table,
} from './lists.js';
import { colour, compact, legend, lineCharts } from './plot.js';

/** Two points of the history that are further apart have no traffic between them. */
const MAX_GAP_MS = 25000;

const short = (number) => compact(Number(number.toPrecision(3)));
const latency = (ms) =>
  Number.isFinite(ms) ? (ms < 1000 ? `${short(ms)} ms` : `${short(ms / 1000)} s`) : '–';
const errorShare = ({ errorsPerSecond, requestsPerSecond }) =>
  `${short((100 * errorsPerSecond) / (requestsPerSecond || 1))} %`;

const trafficColumn = (title, look, text) => ({
  title,
  cell: ({ traffic }) => (traffic?.requestsPerSecond ? text(traffic) : null),
  look: `number ${look}`,
});

const TRAFFIC_COLUMNS = [
  trafficColumn('Requests/s', 'amount', (traffic) => short(traffic.requestsPerSecond)),
  trafficColumn('Median', 'amount wide', (traffic) => latency(traffic.p50Ms)),
  trafficColumn('p99', 'amount wide', (traffic) => latency(traffic.p99Ms)),
  trafficColumn('Errors', 'wide', (traffic) =>
    traffic.errorsPerSecond
      ? html`<span class="phase Failed">${errorShare(traffic)}</span>`
      : '0 %',
  ),
];

const readyReplicas = ({ ready, replicas }) => (replicas || ready ? `${ready} of ${replicas}` : 0);

const REPLICAS_COLUMN = { title: 'Replicas', cell: readyReplicas, look: 'number wide' };

const SERVICE_COLUMNS = [
  NAME_COLUMN,
  STATE_COLUMN,
  REPLICAS_COLUMN,
  ...TRAFFIC_COLUMNS,
  { title: 'Runtime', cell: (one) => one.runtime, look: 'wide' },
  NAMESPACE_COLUMN,
  { title: 'URL', cell: (one) => one.url && html`<code>${one.url}</code>`, look: 'wide' },
  DETAIL_COLUMN,
];

export const services = ({ objects }) =>
  objectList(
    'Services',
    SERVICE_COLUMNS,
    objects,
    'No services yet. Start one with `muster serve MODEL`.',
  );

/** A version of a model links to its page. */
function modelLink(uri, namespace) {
  const [, name, version] = uri?.match(/^model:\/\/([\w-]+)@([\w-]+)/) ?? [];
  return name ? html`<a href="#/Model/${namespace}/${name}?version=${version}">${uri}</a>` : uri;
}

function revisionName({ name, isLatest, isStable, tags }) {
  const notes = [
    isLatest && 'latest',
    isStable && 'stable',
    ...tags.map(({ tag }) => `tag ${tag}`),
  ];
  return html`${name} <small>${notes.filter(Boolean).join(', ')}</small>`;
}

const revisionColumns = (namespace) => [
  { title: 'Revision', cell: revisionName },
  { title: 'Model', cell: (one) => modelLink(one.model, namespace) },
  { title: 'Traffic', cell: (one) => meter(one.percent, 100), look: 'share' },
  REPLICAS_COLUMN,
  ...TRAFFIC_COLUMNS,
];

const REPLICA_COLUMNS = [
  { title: 'Replica', cell: ({ job }) => link(job) },
  {
    title: 'Status',
    cell: ({ job, phase: state }) => html`${phase(state)} <small>for ${age(job.since)}</small>`,
  },
  { title: 'Node', cell: (one) => one.node, look: 'wide' },
  { title: 'GPUs', cell: ({ job }) => job.gpus || null, look: 'number wide' },
  { title: 'Restarts', cell: ({ job }) => job.restarts || null, look: 'number wide' },
  {
    title: 'Details',
    cell: ({ job, phase: state }) => (state === 'Ready' ? null : sentence(job.detail || null)),
    look: 'long soft',
  },
];

function trafficCharts(history) {
  const line = (name, field, paint) => ({
    name,
    colour: paint,
    maxGap: MAX_GAP_MS,
    points: history
      .map(({ at, figures }) => [at, figures[field]])
      .filter(([, value]) => Number.isFinite(value)),
  });
  const rates = [
    line('requests', 'requestsPerSecond', colour(0)),
    line('errors', 'errorsPerSecond', 'var(--bad)'),
  ];
  const latencies = [line('median', 'p50Ms', colour(2)), line('p99', 'p99Ms', colour(1))];
  const chart = (title, series, format) => ({ title, series, format, isTime: true, from: 0 });
  return [
    legend([...rates, ...latencies]),
    lineCharts([
      chart('Requests per second', rates, short),
      chart('Latency', latencies, latency),
      chart('Requests in flight', [line('requests', 'inFlight', colour(0))], short),
    ]),
  ];
}

function titleNote({ phase, ready, replicas }) {
  if (phase === 'Outdated') return 'serving an earlier revision, because the latest failed';
  if (phase !== 'Ready') return null;
  return replicas || ready ? count(ready, 'replica') : 'scaled to zero';
}

export function service({ service, failure, revisions, replicas, events, history }) {
  const { traffic } = service;
  const hasFailed = ['Failed', 'Outdated'].includes(service.phase);
  return [
    heading(
      { name: service.name, state: service.phase, note: titleNote(service) },
      hasFailed && failure ? null : sentence(service.detail),
      deleteButton(service, 'Its replicas stop, and its URL stops working.'),
    ),
    facts({
      Namespace: service.namespace,
      User: service.user,
      Runtime: service.runtime,
      Replicas: readyReplicas(service),
      ...(traffic?.requestsPerSecond && {
        'Requests/s': short(traffic.requestsPerSecond),
        'Median latency': latency(traffic.p50Ms),
        p99: latency(traffic.p99Ms),
        Errors: errorShare(traffic),
      }),
    }),
    facts({ URL: service.url && html`<code>${service.url}</code>` }, 'inline'),
    section(
      failure?.modelRevisionName ? `Error in revision "${failure.modelRevisionName}"` : 'Error',
      hasFailed && failure,
      () =>
        html`<div class="log" tabindex="0" role="group" aria-label="Failure">
          <pre>${printable(failure.message)}</pre>
        </div>`,
    ),
    section('Revisions (traffic in the last minute)', revisions.length, () =>
      table(revisionColumns(service.namespace), revisions),
    ),
    section('Traffic', history?.length, () => trafficCharts(history)),
    section('Replicas', replicas.total, () => [
      table(REPLICA_COLUMNS, replicas.rows),
      pager(replicas),
    ]),
    section('Events', events.length, () => eventList(events)),
  ];
}
