// Draws one line chart at a given size.
import { html, svg } from './vendor/lit-html.js';
import { compact, horizontalTicks, tickFormat, valueAxis } from './plot-axes.js';

const MARGIN = { top: 12, right: 14, bottom: 24, left: 58 };
/** A line gets dots if its points are this many pixels apart on average. */
const MIN_DOT_DISTANCE = 14;
const MIN_MARK_DISTANCE = 9;

/** @typedef {import('./plot-axes.js').Span} Span */

/**
 * A position and a value, which is `NaN`, `inf` or `-inf` as text if it is not finite.
 * The third element is its weight in an average, which is 1 by default.
 * @typedef {[number, number | string, number?]} Point
 */

/**
 * @typedef {object} Line
 * @property {string} [name]
 * @property {string} [colour]
 * @property {Point[]} points In the order of their positions.
 * @property {Point[]} [unsmoothed] Drawn faintly behind the line.
 * @property {number} [maxGap] The line is interrupted between points that are further apart.
 */

/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {Line[]} series
 * @property {unknown} [note]
 * @property {string} [axis] What the positions count, unless they are times.
 * @property {Span} [span] The horizontal range.
 * @property {number} [from] The vertical axis reaches at least from here.
 * @property {number} [to] The vertical axis reaches at least to here.
 * @property {(value: number) => string} [format]
 * @property {boolean} [isTime]
 * @property {boolean} [isFraction]
 * @property {boolean} [isLogarithmic]
 * @property {boolean} [hasDiagonal]
 * @property {boolean} [hasLegend] Whether the small view names its lines too.
 * @property {unknown} [controls] Shown in the large view.
 */

/** @typedef {{x: (at: number) => number, y: (value: number) => number}} Scales */

/** @param {string} paint */
export const swatch = (paint) => html`<i class="swatch" .style=${`background: ${paint}`}></i>`;

/** @param {Point | undefined} point */
export const isFinitePoint = (point) => typeof point?.[1] === 'number';

/**
 * Returns the runs of points that the line connects.
 * @param {Line} line
 */
function runsOf({ points, maxGap = Infinity }) {
  /** @type {Span[][]} */
  const runs = [];
  for (const [index, [at, value]] of points.entries()) {
    if (typeof value !== 'number') continue;
    const before = points[index - 1];
    if (!isFinitePoint(before) || at - before[0] > maxGap) runs.push([]);
    runs.at(-1).push([at, value]);
  }
  return runs;
}

/**
 * @param {Span[][]} runs
 * @param {Scales} scales
 */
function pathOf(runs, { x, y }) {
  const place = (/** @type {Span} */ [at, value]) => `${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
  return runs.map((run) => `M${run.map(place).join('L')}h0`).join('');
}

/**
 * @param {Line} line
 * @param {Scales} scales
 */
export const linePath = (line, scales) => pathOf(runsOf(line), scales);

/**
 * Returns the points in a range, and their neighbours, to which the line continues.
 * @param {Point[]} points
 * @param {Span} span
 */
function around(points, [from, to]) {
  const first = points.findLastIndex(([at]) => at < from);
  const last = points.findIndex(([at]) => at > to);
  return points.slice(Math.max(0, first), last < 0 ? undefined : last + 1);
}

/**
 * @param {Point[]} points
 * @param {number} at
 */
const nearest = (points, at) =>
  points.reduce((best, one) => (Math.abs(one[0] - at) < Math.abs(best[0] - at) ? one : best));

/** The geometry of a chart. Its lines are computed once, and the pointer's marks on demand. */
export class PlotView {
  /**
   * @param {Chart} chart
   * @param {Span} span
   * @param {{width: number, height: number}} size
   */
  constructor(chart, span, { width, height }) {
    const [from, to] = span;
    this.chart = chart;
    this.span = span;
    this.width = width;
    this.height = height;
    this.room = Math.max(1, width - MARGIN.left - MARGIN.right);
    this.bottom = height - MARGIN.bottom;
    this.lines = chart.series.map((line) => ({
      ...line,
      points: around(line.points, span),
      unsmoothed: line.unsmoothed && around(line.unsmoothed, span),
    }));

    const all = this.lines.flatMap((line) => line.unsmoothed ?? line.points);
    this.visible = all.filter(([at]) => from <= at && at <= to);
    const finite = (this.visible.length ? this.visible : all).filter(isFinitePoint);
    const values = finite.map(([, value]) => Number(value));
    this.values = valueAxis(values, chart, Math.max(5, Math.floor(height / 60)));
    this.drawing = this.draw();
  }

  /** @param {number} at */
  x = (at) => MARGIN.left + ((at - this.span[0]) / (this.span[1] - this.span[0])) * this.room;

  /** @param {number} value */
  y = (value) => {
    // Browsers do not draw a line to a point that is very far outside.
    const part = Math.min(1000, Math.max(-1000, this.values.part(value)));
    return this.bottom - part * (this.bottom - MARGIN.top);
  };

  /**
   * Returns the position at a pixel, within the range.
   * @param {number} pixel
   */
  positionAt(pixel) {
    const part = Math.min(1, Math.max(0, (pixel - MARGIN.left) / this.room));
    return this.span[0] + part * (this.span[1] - this.span[0]);
  }

  draw() {
    const { chart, x, y, room, width, height } = this;
    const format = chart.format ?? tickFormat(this.values.ticks);
    const gridLines = this.values.ticks.map(
      (tick) => svg`<path class="grid" d="M${MARGIN.left} ${y(tick)}h${room}" />
        <text x=${MARGIN.left - 8} y=${y(tick) + 4} text-anchor="end">${format(tick)}</text>`,
    );
    const ticks = horizontalTicks(this.span, room, chart).map(
      ({ at, text }) =>
        svg`<text x=${Math.min(x(at), width - 3.6 * text.length)} y=${height - 6} text-anchor="middle">${text}</text>`,
    );
    const diagonal = chart.hasDiagonal
      ? svg`<path class="chance" d="M${x(0)} ${y(0)}L${x(1)} ${y(1)}" />`
      : null;

    // The inner element clips the lines, and leaves room for a dot at each edge.
    const [left, clipWidth, clipHeight] = [MARGIN.left - 4, room + 8, this.bottom + 4];
    return svg`${gridLines}${ticks}${diagonal}
      <svg x=${left} width=${clipWidth} height=${clipHeight} viewBox="${left} 0 ${clipWidth} ${clipHeight}">
        ${this.lines.map((line) => this.drawLine(line))}
      </svg>`;
  }

  /** @param {Line} line */
  drawLine(line) {
    const stroke = `stroke: ${line.colour}`;
    const runs = runsOf(line);
    const isSparse = line.points.length * MIN_DOT_DISTANCE <= this.room && !line.maxGap;
    // Without a dot, a point or a very short run could not be seen.
    const isTiny = (/** @type {Span[]} */ run) => this.x(run.at(-1)[0]) - this.x(run[0][0]) < 3;
    const dots = isSparse ? runs.flat() : runs.filter(isTiny).map(([first]) => first);
    const dotPath = pathOf(
      dots.map((point) => [point]),
      this,
    );
    const unsmoothed =
      line.unsmoothed &&
      svg`<path class="unsmoothed" d=${linePath({ points: line.unsmoothed }, this)} .style=${stroke} />`;
    return svg`${this.drawNotFinite(line)}${unsmoothed}
      <path class="line" d=${pathOf(runs, this)} .style=${stroke} />
      <path class="dots" d=${dotPath} .style=${stroke} />`;
  }

  /**
   * Shades the steps whose values are not finite, and marks them with crosses.
   * @param {Line} line
   */
  drawNotFinite({ points, colour }) {
    let bands = '';
    let crosses = '';
    let lastCross = -Infinity;
    for (const [index, point] of points.entries()) {
      if (isFinitePoint(point)) continue;
      const left = this.x(point[0]);
      const next = points[index + 1];
      const right = next && !isFinitePoint(next) ? this.x(next[0]) : left + 1.5;
      bands += `M${left} ${MARGIN.top}H${right}V${this.bottom}H${left}z`;
      if (left - lastCross < MIN_MARK_DISTANCE) continue;
      crosses += `M${left - 2.5} 3l5 5m0 -5l-5 5`;
      lastCross = left;
    }
    if (!bands) return null;
    return svg`<path class="diverged" d=${bands} />
      <path class="not-finite" d=${crosses} .style=${`stroke: ${colour}`} />`;
  }

  /**
   * Returns the range that the pointer is selecting.
   * @param {Span} span
   */
  drawSelection([from, to]) {
    const { x, bottom } = this;
    return svg`<path class="selection" d="M${x(from)} ${MARGIN.top}H${x(to)}V${bottom}H${x(from)}z" />`;
  }

  /**
   * Returns the dots and the list of the values nearest to a position.
   * @param {number} position
   */
  drawHover(position) {
    if (!this.visible.length) return {};
    const { format = compact, axis, isTime } = this.chart;
    const [at] = nearest(this.visible, position);
    const marked = this.lines
      .map((line) => ({ line, points: line.unsmoothed ?? line.points }))
      .filter(({ points }) => points[0]?.[0] <= at && at <= points.at(-1)[0])
      .map(({ line, points }) => ({ line, point: nearest(points, at) }));

    const dots = marked
      .filter(({ point }) => isFinitePoint(point))
      .map(
        ({ line, point }) =>
          svg`<circle cx=${this.x(point[0])} cy=${this.y(Number(point[1]))} r="4" .style=${`fill: ${line.colour}`} />`,
      );
    const rows = marked.map(({ line, point: [own, value] }) => {
      const text = typeof value === 'number' ? format(value) : value;
      const name = own === at || isTime ? line.name : `${line.name}, at ${+own.toFixed(4)}`;
      return html`<div>${swatch(line.colour)}<span>${name}</span><b>${text}</b></div>`;
    });
    const place = isTime ? new Date(at).toLocaleString('en-GB') : `${axis} ${+at.toFixed(4)}`;
    const readout = html`<div class="readout ${this.x(at) > this.width / 2 ? 'left' : ''}">
      <small>${place}</small>${rows}
    </div>`;
    return { dots, readout };
  }
}
