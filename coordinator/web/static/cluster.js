// The cluster and queue pages: GPU usage, and which jobs are waiting and why.
import { html } from './vendor/lit-html.js';
import { jobButtons } from './actions.js';
import {
  age,
  count,
  heading,
  link,
  meter,
  phase,
  rounded,
  section,
  sentence,
  timeLeft,
  usedOf,
  quantity,
} from './format.js';
import { NAMESPACE_COLUMN, USER_COLUMN, actionsColumn, jobTable, pager, table } from './lists.js';
import { legend } from './plot.js';
import { pageOf } from './route.js';

const FIRST_IN_QUEUE = 5;
/** None of the hues is red, which stands for failures. */
const HUES = [255, 160, 90, 305, 205, 125, 280, 185];
const hues = new Map();

function tint(namespace) {
  if (!hues.has(namespace)) hues.set(namespace, HUES[hues.size % HUES.length]);
  const hue = hues.get(namespace);
  return `light-dark(oklch(0.89 0.065 ${hue}), oklch(0.4 0.08 ${hue}))`;
}

/** Names the colours of the namespaces that hold GPUs in these bars. */
export function barLegend(bars) {
  const shares = bars.flatMap((bar) => bar.shares).filter((share) => share.gpus);
  const namespaces = [...new Set(shares.flatMap((share) => share.job?.namespace ?? []))].sort();
  const entries = namespaces.map((name) => ({ name, colour: tint(name) }));
  if (shares.some((share) => !share.job))
    entries.push({ name: 'other teams', colour: 'var(--line)' });
  return entries.length ? legend(entries) : null;
}

function share({ job, gpus }, others = 'other teams') {
  const text = html`<span>${job?.name ?? others}</span>${gpus > 1 ? html`<i>${gpus}</i>` : null}`;
  if (!job) return html`<div .style=${`flex: ${gpus}`}>${text}</div>`;
  const title = `${job.namespace}/${job.name}: ${count(gpus, 'GPU')}`;
  const style = `flex: ${gpus}; background: ${tint(job.namespace)}`;
  return html`<a href=${pageOf(job)} title=${title} .style=${style}>${text}</a>`;
}

export function gpuBar({ gpus, used, shares }) {
  const unlisted = shares.reduce((rest, one) => rest - one.gpus, used);
  const rest = Number.isInteger(unlisted) ? 'smaller jobs' : 'unclaimed';
  const free = Math.max(0, gpus - used);
  const blocks = gpus > 16 && free ? [free] : Array(free).fill(1);
  return html`<div class="gpus">
    ${shares.filter((one) => one.gpus).map((one) => share(one))}
    ${unlisted > 0.001 ? share({ gpus: rounded(unlisted) }, rest) : null}
    ${blocks.map((size) => html`<div class="free" .style=${`flex: ${size}`}></div>`)}
  </div>`;
}

function node(bar) {
  const free = bar.gpus > bar.used ? `${bar.gpus - bar.used} free` : 'full';
  const busy = Number.isFinite(bar.busy) ? `${bar.busy} % busy, ` : '';
  return html`<div class="node">
    <b>${bar.name ? html`<a href="#/nodes/${bar.name}">${bar.name}</a>` : 'All nodes'}</b>
    <small>${bar.phase && bar.phase !== 'Ready' ? phase(bar.phase) : busy + free}</small
    >${gpuBar(bar)}
  </div>`;
}

/**
 * Explains why a job waits: the most common reason in plain words, then the scheduler's message.
 */
export function whyItWaits(job, { free, gpus }) {
  const has =
    job.gpus > gpus ? `the cluster has ${gpus || 'none'}` : `${count(free, 'is', 'are')} free`;
  const lack = `It needs ${count(job.gpus, 'GPU')} at once, and ${has}.`;
  const isShort = job.gpus > free && Number.isInteger(job.gpus);
  return [isShort ? html`<span class="reason">${lack} </span>` : null, sentence(job.detail)];
}

/** Names the jobs that are ahead of a waiting job, and estimates its start. */
export function outlook({ position, ahead, start }) {
  const named = ahead.filter(Boolean);
  const hidden = ahead.length - named.length;
  const unlisted = position - 1 - ahead.length;
  const parts = [
    ...named.map((job) => link(job)),
    hidden && (hidden === 1 ? 'a job of another team' : `${hidden} jobs of other teams`),
    unlisted > 0 && count(unlisted, 'more job'),
  ].filter(Boolean);
  const list = parts.map((part, index) => [index ? ', ' : '', part]);
  return html`<span class="detail"
    >${parts.length ? html`Behind ${list}.` : null}
    ${start ? `Expected to start within ${timeLeft(start)}.` : null}</span
  >`;
}

function waitingList(rows, totals, buttons) {
  const needs = (job) => (job.gpus ? count(job.gpus, 'GPU') : count(job.ranks, 'replica'));
  const columns = [
    { title: 'Position', cell: (job) => job.position, look: 'number' },
    { title: 'Job', cell: (job) => link(job) },
    { title: 'Requests', cell: needs, look: 'wide' },
    { title: 'Time in queue', cell: (job) => age(job.since), look: 'number wide' },
    {
      title: 'Starts within',
      cell: (job) => job.start && timeLeft(job.start),
      look: 'number wide',
    },
    { title: 'Queue', cell: (job) => job.queue, look: 'wide' },
    { title: 'Priority', cell: (job) => job.priority || null, look: 'number wide' },
    USER_COLUMN,
    NAMESPACE_COLUMN,
    { title: 'Reason', cell: (job) => whyItWaits(job, totals), look: 'long soft' },
    actionsColumn(buttons),
  ];
  return table(columns, rows);
}

const more = (total, shown, page) =>
  total > shown ? html`<p><a href=${page}>Show all ${total}</a></p>` : null;

export const jobSection = (title, { total, rows }, only) =>
  section(title, total, () => [jobTable(rows), more(total, rows.length, `#/jobs?only=${only}`)]);

export const freeGpus = ({ free, gpus }) =>
  gpus ? `${free} of ${count(gpus, 'GPU')} ${free === 1 ? 'is' : 'are'} free.` : '';

export function nodeHealth({ nodes, unreachable, cordoned }) {
  const of = (n, state) => `${n} of ${count(nodes, 'node')} ${n === 1 ? 'is' : 'are'} ${state}`;
  if (unreachable) return of(unreachable, 'unreachable');
  if (cordoned) return of(cordoned, 'cordoned');
  return nodes ? `${count(nodes, 'node is', 'nodes are')} ready` : 'No node has joined yet';
}

export function cluster(view) {
  const { totals, busy, bars, allWaiting, waiting, running, suspended, ended, user } = view;
  const note = `${running.total} running, ${allWaiting} queued`;
  const reserved = totals.gpus ? `, ${totals.used} of ${count(totals.gpus, 'GPU')} reserved` : '';
  const health = html`<span class=${totals.unreachable ? 'phase Unreachable' : ''}
    >${nodeHealth(totals)}.</span
  >`;
  const isEmpty = [waiting, running, suspended, ended].every((list) => !list.total);
  return [
    heading({ name: 'Overview', note: note + reserved }, [
      user.seesNodes ? html`<a href="#/nodes">${health}</a>` : health,
      busy === null ? null : ` Average GPU utilization is ${busy} %.`,
    ]),
    section('GPU allocation', totals.gpus, () => [
      html`<div class="nodes ${bars.length > 24 ? 'dense' : ''}">${bars.map(node)}</div>`,
      barLegend(bars),
    ]),
    section('Queued', waiting.total, () => [
      waitingList(waiting.rows.slice(0, FIRST_IN_QUEUE), totals),
      more(waiting.total, FIRST_IN_QUEUE, '#/queue'),
    ]),
    jobSection('Running', running, 'running'),
    jobSection('Suspended', suspended, 'suspended'),
    jobSection('Finished', ended, 'ended'),
    section(
      'No jobs yet',
      isEmpty && user.submitsTo,
      () =>
        html`Start one with <code>muster run FILE</code>, or
          <a href="#/submit">submit a manifest</a>.`,
    ),
  ];
}

const QUOTA_COLUMNS = [
  { title: 'Namespace', cell: (quota) => quota.namespace },
  { title: 'Resource', cell: (quota) => quota.resource },
  { title: 'Used', cell: (quota) => usedOf(quota.resource, quota) },
];

/** The use of a queue's GPUs, or of all its resources if it has no GPUs. */
function queueUse({ resources }) {
  const gpus = resources.filter(({ resource }) => resource.endsWith('/gpu'));
  const line = ({ flavor, resource, used, nominal, borrowed }) => {
    const amount = (value) => quantity(resource, value);
    const of = nominal === null ? '' : ` of ${amount(nominal)}`;
    const kind = [gpus.length ? 'GPUs' : resource, flavor !== 'default' && `(${flavor})`];
    const text = `${amount(used)}${of} ${kind.filter(Boolean).join(' ')}`;
    const all = borrowed ? `${text}, ${amount(borrowed)} borrowed` : text;
    return nominal === null ? html`<div>${all}</div>` : meter(used, nominal, all);
  };
  return (gpus.length ? gpus : resources).map(line);
}

const QUEUE_COLUMNS = [
  { title: 'Queue', cell: (one) => one.name },
  { title: 'Namespaces', cell: (one) => one.namespaces.join(', '), look: 'wide' },
  { title: 'Cohort', cell: (one) => one.cohort, look: 'wide' },
  { title: 'Share', cell: (one) => (one.cohort ? rounded(one.share) : null), look: 'number wide' },
  { title: 'Running', cell: (one) => one.running, look: 'number wide' },
  { title: 'Queued', cell: (one) => one.waiting, look: 'number amount' },
  { title: 'In use', cell: queueUse },
  { title: 'Problem', cell: (one) => sentence(one.problem || null), look: 'wraps' },
];

const SHARE_COLUMNS = [
  { title: 'User', cell: (one) => one.user },
  { title: 'GPUs in use', cell: (one) => one.gpus || null, look: 'number amount' },
  { title: 'Share of recent usage', cell: (one) => meter(one.percent, 100), look: 'long' },
];

export function queue({ totals, allWaiting, waiting, quotas, queues, shares }) {
  const hidden = allWaiting - waiting.total;
  const note = `${allWaiting} queued${hidden ? `, ${hidden} from other teams` : ''}`;
  const order = `${queues.length ? 'In each queue, higher' : 'Higher'} priorities go first,`;
  return [
    heading(
      { name: 'Queue', note },
      `${freeGpus(totals)} ${order} then the users with the lowest recent usage.`,
    ),
    waitingList(waiting.rows, totals, jobButtons),
    pager(waiting),
    section('Queues', queues.length, () => table(QUEUE_COLUMNS, queues)),
    section('Users', shares.length, () => table(SHARE_COLUMNS, shares)),
    section('Quotas', quotas.length, () => table(QUOTA_COLUMNS, quotas)),
  ];
}
