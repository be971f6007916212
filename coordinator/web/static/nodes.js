// The list of nodes, with those that need attention first, and the page of a node.
import { html } from './vendor/lit-html.js';
import { button } from './actions.js';
import { barLegend, freeGpus, gpuBar, nodeHealth } from './cluster.js';
import { age, bytes, count, facts, heading, link, meter, phase, section } from './format.js';
import { filterBox, pager, table } from './lists.js';
import { readingColumns, sparklines, utilizationCharts } from './utilization.js';

const names = (shares) => shares.map(({ job }) => job?.name ?? 'jobs of other teams').join(', ');

function drainButton(bar) {
  const forced = bar.shares.filter((share) => share.neverRestarts);
  const loss = `These jobs stop, lose what they have not saved, and wait for other nodes: ${names(bar.shares)}.`;
  const despite = forced.length ? ` This overrides restartPolicy Never of ${names(forced)}.` : '';
  return button('Drain', bar, { loss: loss + despite, force: forced.length > 0 });
}

function reservations({ bar, cpu, memory, taints }) {
  const jobs = bar.shares.map(({ job, ranks }, index) => [
    index ? ', ' : '',
    job ? link(job) : 'other teams',
    ` (${count(ranks, 'rank')})`,
  ]);
  const values = {
    Jobs: jobs.length ? jobs : 'none',
    'Reserved CPU': cpu,
    'Reserved memory': memory,
    Taints: taints.join(', '),
  };
  const advice = html`<p>
    Start its agent. If the machine is gone for good, run
    <code>muster nodes remove ${bar.name}</code>.
  </p>`;
  return [
    bar.phase === 'Unreachable' ? advice : null,
    bar.gpus ? gpuBar(bar) : null,
    facts(values, 'inline'),
  ];
}

const buttons = ({ bar, mayCordon, mayDrain, cordoned }) => [
  mayCordon ? button(cordoned ? 'Uncordon' : 'Cordon', bar) : null,
  mayDrain && bar.shares.length ? drainButton(bar) : null,
];

function row(node, readings) {
  const { bar } = node;
  return html`<li>
    <div>
      <b><a href="#/nodes/${bar.name}">${bar.name}</a></b> ${phase(bar.phase)}
      <small>for ${age(node.since)}</small>
      ${reservations(node)} ${readings?.now && sparklines(readings, node)}
    </div>
    <div class="actions">${buttons(node)}</div>
  </li>`;
}

export const nodes = ({ totals, nodes, readings }) => [
  heading(nodeHealth(totals), freeGpus(totals)),
  filterBox('Name or state'),
  html`<ul class="rows">
    ${nodes.rows.map((node, index) => row(node, readings.rows[index]))}
  </ul>`,
  barLegend(nodes.rows.map((node) => node.bar)),
  pager(nodes),
];

const GPU_COLUMNS = [
  { title: 'GPU', cell: (gpu) => gpu.index, look: 'number' },
  { title: 'Busy', cell: (gpu) => (gpu.busy === null ? '–' : meter(gpu.busy, 100)) },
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
    heading(`${bar.name} is ${bar.phase.toLowerCase()}`, `For ${age(node.since)}.`, buttons(node)),
    reservations(node),
    section('Measured use', readings, () =>
      utilizationCharts([{ name: bar.name, ...readings }], node),
    ),
    section('GPUs', gpus.length, () => table(GPU_COLUMNS, gpus)),
    section('Ranks', ranks.length, () => table([rankColumn, ...readingColumns(ranks)], ranks)),
    section('Address and labels', true, () =>
      facts({ Address: node.address, Version: node.version, ...node.labels }, 'pairs'),
    ),
  ];
}
