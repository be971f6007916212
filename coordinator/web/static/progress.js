// The findings of a job, and what its ranks are doing.
import { html } from './vendor/lit-html.js';
import { age, command, count, duration, section, sentence } from './format.js';
import { table } from './lists.js';

const ACTIVITIES = {
  Stopped: 'Stopped by a signal',
  Uninterruptible: 'Blocked in the kernel',
  Silent: 'No recent report',
  Debugged: 'In a debugger',
  Loading: 'Waiting for a batch',
};
const TROUBLES = ['Stopped', 'Uninterruptible', 'Silent'];

export const findingList = ({ findings }) =>
  findings?.map(({ title, lines, of }) => {
    const evidence = lines.slice(0, -1).join('\n');
    const generation = of.phase === 'Current' ? '' : `, in generation ${of.generation}`;
    return html`<div class="notice finding Waiting" role="status">
      <strong>${sentence(title)}</strong>
      <small>Found ${age(of.sinceMs)} ago${generation}</small>
      ${evidence ? html`<pre tabindex="0">${evidence}</pre>` : null}
      <p>${sentence(of.advice)}</p>
    </div>`;
  });

function activity({ position: { activity, collective } }) {
  const text =
    activity === 'Waiting' ? `Waiting in ${collective}` : (ACTIVITIES[activity] ?? activity);
  return TROUBLES.includes(activity) ? html`<span class="phase Failed">${text}</span>` : text;
}

export function progressSection({ positions }) {
  const { rows = [], omitted = 0, areIndexes = false } = positions ?? {};
  const columns = [
    {
      title: areIndexes ? 'Indexes' : 'Ranks',
      cell: (row) => html`${row.ranks} ${row.count > 2 ? html`<small>(${row.count})</small>` : ''}`,
    },
    { title: 'Node', cell: (row) => row.node, look: 'wide' },
    { title: 'State', cell: activity },
    {
      title: 'Optimizer steps',
      cell: ({ steps: [least, most] }) => (least === most ? `${least}` : `${least}-${most}`),
      look: 'number',
    },
    {
      title: 'Last step',
      cell: (row) => (row.steps[1] ? `${duration(row.sinceStep)} ago` : null),
      look: 'number',
    },
    {
      title: 'Line',
      cell: ({ position: { line, call } }) => command(line && call ? `${line} (${call})` : line),
      look: 'long',
    },
  ];
  return section('Progress', rows.length, () => [
    table(columns, rows),
    omitted ? html`<p>${count(omitted, 'other is', 'others are')} at other lines.</p>` : null,
  ]);
}
