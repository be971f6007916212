// The list of nodes, with those that need attention first, and the page of a node.
import { html } from './vendor/lit-html.js';
import { button } from './actions.js';
import { barLegend, freeGpus, gpuBar, nodeHealth } from './cluster.js';
import {
  age,
  bytes,
  count,
  facts,
  heading,
  link,
  meter,
  phase,
  section,
  usedOf,
} from './format.js';
import { filterBox, pager, table } from './lists.js';
import { readingColumns, sparklines, utilizationCharts } from './utilization.js';

const names = (shares) => shares.map(({ job }) => job?.name ?? 'jobs of other teams').join(', ');

function drainButton(bar) {
  const forced = bar.shares.filter((share) => share.neverRestarts);
  const loss = `These jobs stop, lose what they have not saved, and wait for other nodes: ${names(bar.shares)}.`;
  const despite = forced.length ? ` This overrides restartPolicy Never of ${names(forced)}.` : '';
  return button('Drain', bar, { loss: loss + despite, force: forced.length > 0 });
}

const jobLinks = ({ shares }) =>
  shares.map(({ job, ranks }, index) => [
    index ? ', ' : '',
    job ? link(job) : 'other teams',
    ranks > 1 ? ` (${count(ranks, 'replica')})` : '',
  ]);

function reservations({ bar, cpu, memory, taints }) {
  const advice = html`<p class="notice">
    Start its agent. If the machine is gone for good, run
    <code>muster nodes remove ${bar.name}</code>.
  </p>`;
  return [
    bar.phase === 'Unreachable' ? advice : null,
    facts({
      'CPU requests': usedOf('cpu', cpu),
      'Memory requests': usedOf('memory', memory),
      Taints: taints.join(', '),
    }),
    bar.gpus ? gpuBar(bar) : null,
    facts({ Jobs: bar.shares.length ? jobLinks(bar) : 'none' }, 'inline'),
  ];
}

const buttons = ({ bar, mayCordon, mayDrain, cordoned }) => [
  mayCordon ? button(cordoned ? 'Uncordon' : 'Cordon', bar) : null,
  mayDrain && bar.shares.length ? drainButton(bar) : null,
];

const NODE_COLUMNS = [
  { title: 'Node', cell: ({ bar }) => html`<a href="#/nodes/${bar.name}">${bar.name}</a>` },
  {
    title: 'Status',
    cell: ({ bar, since }) => [
      phase(bar.phase),
      bar.phase === 'Ready' ? null : html` <small>for ${age(since)}</small>`,
    ],
  },
  { title: 'GPUs', cell: ({ bar }) => (bar.gpus ? gpuBar(bar) : null), look: 'bar' },
  { title: html`CPU<br />requests`, cell: ({ cpu }) => usedOf('cpu', cpu), look: 'number wide' },
  {
    title: html`Memory<br />requests`,
    cell: ({ memory }) => usedOf('memory', memory),
    look: 'number wide',
  },
  {
    title: 'Resource usage',
    cell: (node) => (node.readings?.now ? sparklines(node.readings, node) : null),
    look: 'measured wide',
  },
  { title: 'Taints', cell: ({ taints }) => taints.join(', '), look: 'wide' },
  {
    title: 'Jobs',
    cell: ({ bar }) => (!bar.gpus && bar.shares.length ? jobLinks(bar) : null),
    look: 'wide',
  },
  {
    title: 'Actions',
    cell: (node) => (node.mayCordon ? html`<div class="actions">${buttons(node)}</div>` : null),
  },
];

export const nodes = ({ totals, nodes, readings }) => [
  heading({ name: 'Nodes', note: nodeHealth(totals) }, freeGpus(totals)),
  html`<div class="toolbar">${filterBox('Filter by name or status')}</div>`,
  table(
    NODE_COLUMNS,
    nodes.rows.map((node, index) => ({ ...node, readings: readings.rows[index] })),
  ),
  barLegend(nodes.rows.map((node) => node.bar)),
  pager(nodes),
];

const GPU_COLUMNS = [
  { title: 'GPU', cell: (gpu) => gpu.index, look: 'number' },
  { title: 'Utilization', cell: (gpu) => (gpu.busy === null ? '–' : meter(gpu.busy, 100)) },
  {
    title: 'Memory',
    cell: ({ memory, total }) =>
      meter(memory, total, `${Math.round(memory / 2 ** 30)} of ${bytes(total)}`),
  },
];

export function node({ node, readings, ranks, gpus }) {
  const { bar } = node;
  const rankColumn = {
    title: 'Rank',
    cell: ({ job, name }) => html`${link(job)} <small>${name}</small>`,
  };
  return [
    heading(
      { name: bar.name, state: bar.phase, note: `for ${age(node.since)}` },
      null,
      buttons(node),
    ),
    reservations(node),
    section('Resource usage', readings, () =>
      utilizationCharts([{ name: bar.name, ...readings }], node),
    ),
    section('GPUs', gpus.length, () => table(GPU_COLUMNS, gpus)),
    section('Ranks', ranks.length, () => table([rankColumn, ...readingColumns(ranks)], ranks)),
    section('Address and labels', true, () =>
      facts({ Address: node.address, Version: node.version, ...node.labels }, 'pairs'),
    ),
  ];
}
