// Line charts, for curves over steps or time. A chart fits its container, zooms, and opens large.
import { html, render } from './vendor/lit-html.js';
import { redraw } from './connection.js';
import { extent } from './plot-axes.js';
import { PlotView, linePath, swatch } from './plot-view.js';
import { route } from './route.js';

export { compact } from './plot-axes.js';
export { swatch };

/** @typedef {import('./plot-axes.js').Span} Span */
/** @typedef {import('./plot-view.js').Chart} Chart */

const HEIGHT = 200;
const COLOURS = 10;
const MINUTE = 60000;
const MIN_DRAG_PIXELS = 6;

/**
 * The ranges that the user has selected. Charts with the same axis zoom together.
 * @type {Map<string, Span>}
 */
const zooms = new Map();
/** @type {LineChart | undefined} */
let enlarged;
let shownPath = route().path;

addEventListener('hashchange', () => {
  if (route().path === shownPath) return;
  shownPath = route().path;
  zooms.clear();
  enlarged = undefined;
});

/** Returns the range that the user has selected on an axis. */
export const zoomOf = (axis = 'time') => zooms.get(axis);

/** Returns the title of the chart that is shown large. */
export const enlargedTitle = () => enlarged?.shown.title;

/** @param {number} index */
export const colour = (index) => `var(--series-${index % COLOURS})`;

/** @param {{name?: string, colour?: string}[]} entries */
export const legend = (entries) =>
  html`<ul class="legend">
    ${entries.map((one) => html`<li>${swatch(one.colour)}${one.name}</li>`)}
  </ul>`;

/** It is an element of its own, so that the pointer does not redraw the whole page. */
class LineChart extends HTMLElement {
  /** @type {Chart} */
  shown;
  /** @type {PlotView} */
  #view;
  /** @type {PlotView | undefined} */
  #largeView;
  /** @type {{view: PlotView, pixel: number, dragStart?: number} | undefined} */
  #pointer;
  #width = 0;
  #sizes = new ResizeObserver(([{ contentRect }]) => {
    if (Math.floor(contentRect.width) === this.#width) return;
    this.#width = Math.floor(contentRect.width);
    this.#layOut();
  });

  connectedCallback() {
    this.#sizes.observe(this);
  }

  disconnectedCallback() {
    this.#sizes.disconnect();
    if (enlarged === this) enlarged = undefined;
  }

  /** @param {Chart} chart */
  set chart(chart) {
    this.shown = chart;
    this.#layOut();
  }

  #layOut() {
    if (!this.#width) return;
    const chart = this.shown;
    const span = zoomOf(chart.axis) ?? chart.span;
    const wasOnLarge = this.#pointer?.view === this.#largeView;
    const width = Math.floor(innerWidth * 0.94) - 44;
    const height = Math.max(HEIGHT, Math.floor(innerHeight * 0.9) - 200);
    this.#view = new PlotView(chart, span, { width: this.#width, height: HEIGHT });
    this.#largeView = enlarged === this ? new PlotView(chart, span, { width, height }) : undefined;
    if (this.#pointer) this.#pointer.view = wasOnLarge ? this.#largeView : this.#view;
    this.#draw();
  }

  #draw() {
    const { title, series, hasLegend } = this.shown;
    const open = html`<button aria-label="Enlarge ${title}" @click=${() => this.#enlarge(this)}>
      Enlarge
    </button>`;
    const names = hasLegend ? legend(series) : null;
    render([this.#figure(this.#view, open), names, this.#largeView && this.#dialog()], this);
    const dialog = this.querySelector('dialog');
    if (dialog && !dialog.open) dialog.showModal();
  }

  /** @param {LineChart | undefined} chart */
  #enlarge(chart) {
    enlarged = chart;
    this.#pointer = undefined;
    // The dialog must go at once, because the page opens every dialog that it finds.
    this.#layOut();
    redraw();
  }

  #dialog() {
    const { title, series, controls, isTime, isFraction } = this.shown;
    const close = html`<button @click=${() => this.querySelector('dialog').close()}>Close</button>`;
    return html`<dialog aria-label=${title} @close=${() => this.#enlarge(undefined)}>
      ${this.#figure(this.#largeView, close)} ${series.length > 1 ? legend(series) : null}
      <div class="actions settings">
        ${isTime || isFraction ? null : this.#rangeFields()} ${controls}
        <small>Drag to zoom in. Double-click to zoom out.</small>
      </div>
    </dialog>`;
  }

  #rangeFields() {
    const { span } = this.#largeView;
    const field = (/** @type {string} */ label, /** @type {number} */ index) => {
      const change = (/** @type {{target: HTMLInputElement}} */ { target }) => {
        // The other field may have changed since the last frame.
        const [from, to] = (zoomOf(this.shown.axis) ?? span).with(index, target.valueAsNumber);
        if (from >= 0 && from < to) this.#zoom([from, to]);
      };
      return html`<label
        >${label}
        <input type="number" name=${label} min="0" .value=${span[index]} @change=${change}
      /></label>`;
    };
    return [field('From', 0), field('To', 1)];
  }

  /** @param {Span} [span] */
  #zoom(span) {
    const { axis = 'time', isFraction } = this.shown;
    if (!span) zooms.delete(axis);
    else zooms.set(axis, isFraction ? span : [Math.floor(span[0]), Math.ceil(span[1])]);
    redraw();
  }

  /**
   * @param {PlotView} view
   * @param {unknown} button
   */
  #figure(view, button) {
    const { title, note, axis } = this.shown;
    const pointer = this.#pointer?.view === view ? this.#pointer : undefined;
    const selection = pointer && this.#selection();
    const { dots, readout } = pointer ? view.drawHover(view.positionAt(pointer.pixel)) : {};
    const follow = (/** @type {PointerEvent} */ event) => this.#follow(view, event);
    const zoomOut = zoomOf(axis) && html`<button @click=${() => this.#zoom()}>Zoom out</button>`;
    return html`<figure>
      <figcaption>
        <span><b title=${title}>${title}</b> <small>${note}</small></span>${zoomOut}${button}
      </figcaption>
      <svg
        class="chart plot"
        role="img"
        aria-label="${title} over ${axis ?? 'time'}"
        width=${view.width}
        height=${view.height}
        @pointerdown=${follow}
        @pointermove=${follow}
        @pointerup=${follow}
        @pointerleave=${follow}
        @dblclick=${() => this.#zoom()}
      >
        ${view.drawing} ${selection && view.drawSelection(selection)} ${dots}
      </svg>
      ${readout}
    </figure>`;
  }

  /** @returns {Span | undefined} */
  #selection() {
    const { view, pixel, dragStart = pixel } = this.#pointer;
    const [from, to] = extent([view.positionAt(pixel), view.positionAt(dragStart)]);
    return Math.abs(pixel - dragStart) >= MIN_DRAG_PIXELS && from < to ? [from, to] : undefined;
  }

  /**
   * @param {PlotView} view
   * @param {PointerEvent} event
   */
  #follow(view, event) {
    const plot = /** @type {SVGElement} */ (event.currentTarget);
    const pixel = event.clientX - plot.getBoundingClientRect().left;
    this.#pointer = { ...this.#pointer, view, pixel };
    if (event.type === 'pointerdown' && event.button === 0) {
      this.#pointer.dragStart = pixel;
      plot.setPointerCapture(event.pointerId);
    } else if (event.type === 'pointerup') {
      const selection = this.#selection();
      this.#pointer.dragStart = undefined;
      if (selection) this.#zoom(selection);
    } else if (event.type === 'pointerleave') {
      this.#pointer = undefined;
    }
    this.#draw();
  }
}

customElements.define('line-chart', LineChart);

/**
 * Draws charts side by side. Those with the same axis have the same range, except that each curve
 * numbers its reports for itself. Those without points are left out.
 * @param {Chart[]} charts
 * @param {number} [maxWidth]
 */
export function lineCharts(charts, maxWidth) {
  const drawn = charts.filter((chart) => chart.series.some((line) => line.points.length));
  const element = (/** @type {Chart} */ chart) => {
    const alike = chart.axis === 'report' ? [chart] : drawn.filter((it) => it.axis === chart.axis);
    const ends = alike
      .flatMap(({ series }) => series)
      .map((line) => line.unsmoothed ?? line.points)
      .flatMap((points) => (points.length ? [points[0], points.at(-1)] : []));
    let [from, to] = chart.span ?? extent(ends.map(([at]) => at));
    if (chart.isTime) from = Math.min(from, to - MINUTE);
    if (from === to) [from, to] = [Math.max(0, from - 1), to + 1];
    return html`<line-chart .chart=${{ ...chart, span: [from, to] }}></line-chart>`;
  };
  const style = maxWidth ? `max-width: ${maxWidth}px` : '';
  return html`<div class="plots" .style=${style}>${drawn.map(element)}</div>`;
}

/**
 * A small chart without axes, for values from 0 to `most`.
 * @param {import('./plot-view.js').Line} line
 * @param {number} most
 */
export function sparkline(line, most) {
  const to = line.points.at(-1)?.[0];
  const from = Math.min(line.points[0]?.[0], to - MINUTE);
  const x = (/** @type {number} */ at) => 1 + ((at - from) / (to - from)) * 94;
  const y = (/** @type {number} */ value) => 23 - Math.min(1, value / (most || 1)) * 22;
  return html`<svg class="chart spark" aria-hidden="true" width="96" height="24">
    <path class="line" d=${linePath(line, { x, y })} />
  </svg>`;
}
