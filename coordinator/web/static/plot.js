// Line charts, for curves over steps or time.
import { html, svg } from './vendor/lit-html.js';
import { redraw } from './connection.js';

const HEIGHT = 200;
const MARGIN = { top: 10, right: 14, bottom: 24, left: 58 };
const MIN_WIDTH = 340;
const GAP = 28;
const COLOURS = 8;
const MINUTE = 60000;
const TIME_STEPS = [0.25, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 360, 720, 1440].map((n) => n * MINUTE);

/** The chart under the pointer, and the position in it. */
let hovered;

export const colour = (index) => `var(--series-${index % COLOURS})`;

export const swatch = (paint) => html`<i class="swatch" .style=${`background: ${paint}`}></i>`;

export const legend = (entries) =>
  html`<ul class="legend">
    ${entries.map((one) => html`<li>${swatch(one.colour)}${one.name}</li>`)}
  </ul>`;

/** Formats a number in a few characters. */
export function compact(number) {
  const size = Math.abs(number);
  if (size && (size < 1e-3 || size >= 1e15)) return Number(number.toPrecision(3)).toExponential();
  const notation = size >= 1e4 ? 'compact' : 'standard';
  return number.toLocaleString('en', { notation, maximumSignificantDigits: 4, useGrouping: false });
}

const roundStep = (least) =>
  [1, 2, 5, 10].map((n) => n * 10 ** Math.floor(Math.log10(least))).find((step) => step >= least);

function multiples(step, from, to, offset = 0) {
  const first = Math.ceil((from - offset) / step - 1e-9);
  const length = Math.min(20, Math.floor((to - offset) / step + 1e-9) - first + 1);
  return Array.from({ length }, (_, index) => (first + index) * step + offset);
}

function extent(values) {
  let [least, most] = [Infinity, -Infinity];
  for (const value of values) [least, most] = [Math.min(least, value), Math.max(most, value)];
  return [least, most];
}

/** Returns the ticks of the vertical axis, and a function that maps values to the range 0 to 1. */
function valueAxis(values, { from, to, isLogarithmic }) {
  let [least, most] = extent(values);
  if (isLogarithmic && least > 0 && most > least * 8) {
    const [low, high] = [Math.floor(Math.log10(least)), Math.ceil(Math.log10(most))];
    const ticks = multiples(Math.ceil((high - low) / 5), low, high).map((power) => 10 ** power);
    return { ticks, part: (value) => (Math.log10(value) - low) / (high - low) };
  }
  [least, most] = [Math.min(from ?? least, least), Math.max(to ?? most, most)];
  if (least === most) {
    const room = Math.abs(most) / 10 || 1;
    [least, most] = [least === from ? least : least - room, most + room];
  }
  const step = roundStep((most - least) / 5);
  least = Math.floor(least / step) * step;
  if (most !== to) most = Math.ceil(most / step) * step;
  return { ticks: multiples(step, least, most), part: (value) => (value - least) / (most - least) };
}

function horizontalTicks(from, to, room, { isTime, isFraction }) {
  const least = (to - from) / Math.max(2, room / (isTime ? 80 : 48));
  if (!isTime) {
    const ticks = multiples(roundStep(Math.max(least, isFraction ? 0 : 1)), from, to);
    return ticks.map((at) => ({ at, text: compact(at) }));
  }
  const day = TIME_STEPS.at(-1);
  const step = TIME_STEPS.find((step) => step >= least) ?? Math.ceil(least / day) * day;
  const timeStyle = step < MINUTE ? 'medium' : 'short';
  const style = step >= day ? { month: 'short', day: 'numeric' } : { timeStyle };
  const ticks = multiples(step, from, to, new Date(to).getTimezoneOffset() * MINUTE);
  return ticks.map((at) => ({ at, text: new Date(at).toLocaleString('en-GB', style) }));
}

/** A line is interrupted where two points are more than `maxGap` apart. `h0` makes a lone point visible. */
const path = ({ points, maxGap = Infinity }, x, y) =>
  points
    .map(([at, value], index) => {
      const place = `${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
      return index && at - points[index - 1][0] <= maxGap ? `L${place}` : `M${place}h0`;
    })
    .join('');

const nearest = (points, at) =>
  points.reduce((best, one) => (Math.abs(one[0] - at) < Math.abs(best[0] - at) ? one : best));

function readout(chart, lines, at, isLeft) {
  const { format = compact, axis, isTime } = chart;
  const row = ({ line, point }) =>
    html`<div>${swatch(line.colour)}<span>${line.name}</span><b>${format(point[1])}</b></div>`;
  return html`<div class="readout ${isLeft ? 'left' : ''}">
    <small>${isTime ? new Date(at).toLocaleString('en-GB') : `${axis} ${+at.toFixed(4)}`}</small>
    ${lines.map(row)}
  </div>`;
}

function lineChart(chart, span, width) {
  const { title, note, format = compact, axis } = chart;
  const series = chart.series.filter((line) => line.points.length);
  const all = series.flatMap((line) => line.points);
  let [from, to] = chart.span ?? span;
  if (chart.isTime) from = Math.min(from, to - MINUTE);
  if (from === to) to += 1;
  const room = width - MARGIN.left - MARGIN.right;
  const bottom = HEIGHT - MARGIN.bottom;
  const values = valueAxis(
    all.map(([, value]) => value),
    chart,
  );
  const x = (at) => MARGIN.left + ((at - from) / (to - from)) * room;
  const y = (value) => bottom - values.part(value) * (bottom - MARGIN.top);
  const hover = ({ currentTarget, clientX }) => {
    const part = (clientX - currentTarget.getBoundingClientRect().left - MARGIN.left) / room;
    hovered = { title, at: from + part * (to - from) };
    redraw();
  };
  const leave = () => {
    hovered = undefined;
    redraw();
  };
  const at = hovered?.title === title ? nearest(all, hovered.at)[0] : undefined;
  const marked = series
    .filter(({ points }) => points[0][0] <= at && at <= points.at(-1)[0])
    .map((line) => ({ line, point: nearest(line.points, at) }));
  const gridLine = (tick) =>
    svg`<path class="grid" d="M${MARGIN.left} ${y(tick)}h${room}" />
      <text x=${MARGIN.left - 8} y=${y(tick) + 4} text-anchor="end">${format(tick)}</text>`;
  const tick = ({ at, text }) =>
    svg`<text x=${Math.min(x(at), width - 3.6 * text.length)} y=${HEIGHT - 6} text-anchor="middle">${text}</text>`;
  const line = (one) =>
    svg`<path class="line ${one.points.length < 2 ? 'lone' : ''}" d=${path(one, x, y)} .style=${`stroke: ${one.colour}`} />`;
  const dot = ({ line, point }) =>
    svg`<circle cx=${x(point[0])} cy=${y(point[1])} r="3.5" .style=${`fill: ${line.colour}`} />`;
  return html`<figure>
    <figcaption><b>${title}</b> <small>${note}</small></figcaption>
    <svg
      class="chart plot"
      role="img"
      aria-label="${title} over ${axis ?? 'time'}"
      width=${width}
      height=${HEIGHT}
      @pointermove=${hover}
      @pointerleave=${leave}
    >
      ${values.ticks.map(gridLine)} ${horizontalTicks(from, to, room, chart).map(tick)}
      ${chart.hasDiagonal ? svg`<path class="chance" d="M${x(0)} ${y(0)}L${x(1)} ${y(1)}" />` : null}
      ${series.map(line)} ${marked.map(dot)}
    </svg>
    ${marked.length ? readout(chart, marked, at, x(at) > width / 2) : null}
  </figure>`;
}

/**
 * Draws charts with one horizontal range. A chart has a `title` and `series`, each with a `name`, a `colour` and
 * `points` as pairs. Charts without points are left out.
 */
export function lineCharts(charts, maxWidth = Infinity) {
  const drawn = charts.filter((chart) => chart.series.some((line) => line.points.length));
  const room = document.querySelector('main').clientWidth;
  const fitting = Math.max(1, Math.floor((room + GAP) / (MIN_WIDTH + GAP)));
  const columns = Math.ceil(drawn.length / Math.ceil(drawn.length / fitting));
  const width = Math.min(maxWidth, Math.floor((room + GAP) / columns - GAP));
  const lines = drawn.flatMap((chart) => chart.series);
  const span = extent(lines.flatMap((line) => line.points.map(([at]) => at)));
  return html`<div class="plots">${drawn.map((chart) => lineChart(chart, span, width))}</div>`;
}

/** A small chart without axes, for values from 0 to `most`. */
export function sparkline(line, most) {
  const to = line.points.at(-1)?.[0];
  const from = Math.min(line.points[0]?.[0], to - MINUTE);
  const x = (at) => 1 + ((at - from) / (to - from)) * 94;
  const y = (value) => 23 - Math.min(1, value / (most || 1)) * 22;
  return html`<svg class="chart spark" aria-hidden="true" width="96" height="24">
    <path class="line" d=${path(line, x, y)} />
  </svg>`;
}
