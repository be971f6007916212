// The nodes page, with the nodes that need attention first.
import { html } from './vendor/lit-html.js';
import { button } from './actions.js';
import { freeGpus, gpuBar, nodeHealth } from './cluster.js';
import { age, count, facts, heading, link, phase } from './format.js';
import { filterBox, pager } from './lists.js';

const names = (shares) => shares.map(({ job }) => job?.name ?? 'jobs of other teams').join(', ');

function drainButton(bar) {
  const forced = bar.shares.filter((share) => share.neverRestarts);
  const loss = `These jobs stop, lose what they have not saved, and wait for other nodes: ${names(bar.shares)}.`;
  const despite = forced.length ? ` This overrides restartPolicy Never of ${names(forced)}.` : '';
  return button('Drain', bar, { loss: loss + despite, force: forced.length > 0 });
}

function row(node) {
  const { bar } = node;
  const jobs = bar.shares.map(({ job, ranks }, index) => [
    index ? ', ' : '',
    job ? link(job) : 'other teams',
    ` (${count(ranks, 'rank')})`,
  ]);
  const values = {
    Jobs: jobs.length ? jobs : 'none',
    'Reserved CPU': node.cpu,
    'Reserved memory': node.memory,
    Taints: node.taints.join(', '),
  };
  const advice = html`<p>
    Start its agent. If the machine is gone for good, run
    <code>muster nodes remove ${bar.name}</code>.
  </p>`;
  return html`<li>
    <div>
      <b>${bar.name}</b> ${phase(bar.phase)} <small>for ${age(node.since)}</small>
      ${bar.phase === 'Unreachable' ? advice : null} ${bar.gpus ? gpuBar(bar) : null}
      ${facts(values, 'inline')}
      <details>
        <summary>Address and labels</summary>
        ${facts({ Address: node.address, Version: node.version, ...node.labels }, 'pairs')}
      </details>
    </div>
    <div class="actions">
      ${node.mayCordon ? button(node.cordoned ? 'Uncordon' : 'Cordon', bar) : null}
      ${node.mayDrain && jobs.length ? drainButton(bar) : null}
    </div>
  </li>`;
}

export const nodes = ({ totals, nodes }) => [
  heading(nodeHealth(totals), freeGpus(totals)),
  filterBox('Name or state'),
  html`<ul class="rows">
    ${nodes.rows.map(row)}
  </ul>`,
  pager(nodes),
];
