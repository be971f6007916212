// The usage page: GPU hours over time, by user, team, queue or type of GPU.
import { html } from './vendor/lit-html.js';
import { stackedBars } from './charts.js';
import { duration, heading, meter, section } from './format.js';
import { table } from './lists.js';
import { colour as seriesColour, swatch } from './plot.js';
import { route, withOptions } from './route.js';

const RANGES = { day: '24 hours', week: '7 days', month: '30 days', year: '12 months' };
const FIELDS = { user: 'User', team: 'Team', queue: 'Queue', type: 'GPU type' };
/** Further groups share a grey. */
const COLOURED_GROUPS = 7;

const amount = (hours) =>
  hours.toLocaleString('en', { maximumFractionDigits: hours < 1 ? 3 : hours < 100 ? 1 : 0 });

const colour = (index) => (index < COLOURED_GROUPS ? seriesColour(index) : 'var(--edge)');

function choice(option, labels, chosen) {
  const button = ([value, label]) =>
    html`<a
      class="button ${value === chosen ? 'primary' : ''}"
      href=${withOptions({ [option]: value })}
      aria-current=${value === chosen}
      >${label}</a
    >`;
  return html`<div class="actions">${Object.entries(labels).map(button)}</div>`;
}

function periodName(start, range) {
  const date = { month: 'short', [range === 'year' ? 'year' : 'day']: 'numeric' };
  const parts = range === 'day' ? { timeStyle: 'short' } : date;
  return new Date(start).toLocaleString('en-GB', { ...parts, timeZone: 'UTC' });
}

function chart({ unit, periods, sums, groups }, range) {
  const named = groups.slice(0, COLOURED_GROUPS);
  const rest = sums.map((sum, at) => named.reduce((left, one) => left - one.values[at], sum));
  const all = groups.length > named.length ? [...named, { name: 'others', values: rest }] : named;
  return stackedBars(
    {
      unit: `${unit} hours`,
      labels: periods.map((start) => periodName(start, range)),
      series: all.map((one, index) => ({ ...one, colour: colour(index) })),
      format: amount,
    },
    Math.max(280, document.querySelector('main').clientWidth),
  );
}

export function usage(view) {
  const { unit, sums, groups, groupCount } = view;
  const { options } = route();
  const range = Object.hasOwn(RANGES, options.range) ? options.range : 'month';
  const by = Object.hasOwn(FIELDS, options.by) ? options.by : 'user';
  const total = sums.reduce((sum, hours) => sum + hours, 0);
  const name = (one) => [swatch(colour(groups.indexOf(one))), one.name || 'none'];
  const columns = [
    { title: FIELDS[by], cell: name },
    { title: `${unit} hours`, cell: (one) => amount(one.hours), look: 'number amount' },
    { title: 'Share', cell: (one) => meter(one.hours, total), look: 'wide' },
    { title: 'Starts', cell: (one) => one.attempts, look: 'number wide' },
    {
      title: 'Mean wait',
      cell: (one) => (one.meanWait === null ? null : duration(one.meanWait)),
      look: 'number amount',
    },
  ];
  return [
    heading(
      { name: 'Usage', note: `${amount(total)} ${unit} hours in the last ${RANGES[range]}` },
      html`Covers the namespaces that you can view. Times are in UTC.
        <code>muster usage</code> exports the data.`,
    ),
    html`<div class="inline">${choice('range', RANGES, range)}${choice('by', FIELDS, by)}</div>`,
    section('History', total, () => chart(view, range)),
    section(groupCount > groups.length ? `Top ${groups.length}` : 'Totals', groupCount, () =>
      table(columns, groups),
    ),
  ];
}
