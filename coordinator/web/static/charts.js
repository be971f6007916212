// The charts of an experiment and of usage.
import { html, svg } from './vendor/lit-html.js';
import { compact, multiples, roundStep } from './plot-axes.js';

const TOP = 32;
const BOTTOM = 220;
const LEFT = 64;

/**
 * Maps values to a vertical axis: strings evenly, and numbers that span magnitudes
 * logarithmically.
 */
function scale(values) {
  const height = (part) => BOTTOM - (Number.isFinite(part) ? part : 0.5) * (BOTTOM - TOP);
  if (!values.every((value) => Number.isFinite(Number(value)))) {
    const words = [...new Set(values)].sort();
    const ticks = words.filter((_, index) => index % Math.ceil(words.length / 8) === 0);
    return { ticks, y: (word) => height(words.indexOf(word) / (words.length - 1)) };
  }
  const [least, most] = [Math.min(...values), Math.max(...values)];
  const isLogarithmic = least > 0 && most / least > 100;
  const map = isLogarithmic ? Math.log : Number;
  const areIntegers = values.every((value) => Number.isInteger(Number(value)));
  const step = Math.max(roundStep((most - least) / 5), areIntegers ? 1 : 0);
  const [low, high] = [Math.log10(least), Math.log10(most)];
  const powers = () => multiples(Math.ceil((high - low) / 6), low, high).map((n) => 10 ** n);
  const steps = () => (least === most ? [least] : multiples(step, least, most));
  return {
    ticks: isLogarithmic ? powers() : steps(),
    y: (value) => height((map(value) - map(least)) / (map(most) - map(least))),
  };
}

const label = (x, y, text, anchor = 'end') =>
  svg`<text x=${x} y=${y} text-anchor=${anchor}>${String(text ?? '').slice(0, 16)}</text>`;

const axis = (x, name, { ticks, y }) => [
  svg`<path class="axis" d="M${x} ${TOP}V${BOTTOM}" />`,
  label(x, 14, name, 'middle'),
  ticks.map((tick) => label(x - 6, y(tick) + 4, typeof tick === 'number' ? compact(tick) : tick)),
];

const chart = (name, width, content) =>
  html`<div class="scrolls" tabindex="0" role="img" aria-label=${name}>
    <svg class="chart" width=${width} height=${BOTTOM + 26}>${content}</svg>
  </div>`;

export function history({ points, records, started, objective }, width) {
  const results = scale(points.map((point) => point.result));
  const x = (number) => LEFT + (number / started) * (width - LEFT - 8);
  const steps = records.map(([number, best], index) =>
    index ? `H${x(number)}V${results.y(best)}` : `M${x(number)} ${results.y(best)}`,
  );
  const dot = ({ number, result }) =>
    svg`<circle cx=${x(number)} cy=${results.y(result)} r="3"><title>Trial ${number}: ${result}</title></circle>`;
  return chart('The result of each trial, and the best so far', width, [
    axis(LEFT, objective.metric, results),
    svg`<path class="best" d="${steps.join('')}H${x(started)}" />`,
    points.map(dot),
    label(x(started), BOTTOM + 22, `trial ${started}`),
  ]);
}

/**
 * A parallel coordinates chart with one line per trial, and the best `percent` of them in colour.
 */
export function parallel({ points, parameters, objective }, room, percent) {
  const sorted = points.toSorted((a, b) => (a.result - b.result) * (objective.maximizes ? -1 : 1));
  const rows = sorted.map((point) => [
    ...parameters.map((name) => point.values[name]),
    point.result,
  ]);
  const names = [...parameters, objective.metric];
  const scales = names.map((_, index) => scale(rows.map((row) => row[index])));
  const width = Math.max(room, names.length * 85);
  const x = (index) => LEFT + (index / (parameters.length || 1)) * (width - LEFT - 50);
  const line = (row) =>
    `M${row.map((value, index) => `${x(index)} ${scales[index].y(value)}`).join('L')}`;
  const best = Math.ceil((rows.length * percent) / 100);
  return chart('The parameters and the result of each trial', width, [
    svg`<path class="rest" d=${rows.slice(best).map(line).join('')} />`,
    svg`<path class="best" d=${rows.slice(0, best).map(line).join('')} />`,
    names.map((name, index) => axis(x(index), name, scales[index])),
  ]);
}

/** One bar for each of the `labels`, in which the values of all `series` are stacked. */
export function stackedBars({ unit, labels, series, format }, width) {
  const sums = labels.map((_, at) => series.reduce((sum, one) => sum + one.values[at], 0));
  const step = roundStep(Math.max(...sums) / 4);
  const most = Math.ceil(Math.max(...sums) / step) * step;
  const y = (value) => BOTTOM - (value / most) * (BOTTOM - TOP);
  const room = (width - LEFT - 16) / labels.length;
  const bar = (name, at) => {
    let sum = 0;
    return series.map(({ name: group, values, colour }) => {
      sum += values[at];
      return values[at] > 0
        ? svg`<rect x=${LEFT + (at + 0.12) * room} y=${y(sum)} width=${room * 0.76} height=${BOTTOM - y(values[at])} .style=${`fill: ${colour}`}><title>${name}, ${group || 'none'}: ${format(values[at])}</title></rect>`
        : null;
    });
  };
  const tick = (name, at) =>
    (labels.length - 1 - at) % Math.ceil(70 / room)
      ? null
      : label(LEFT + (at + 0.5) * room, BOTTOM + 20, name, 'middle');
  return chart(`${unit} over time`, width, [
    axis(LEFT, unit, { ticks: multiples(step, 0, most), y }),
    labels.map(bar),
    labels.map(tick),
  ]);
}
