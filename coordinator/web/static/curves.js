// The curves of the values that jobs or trials have reported, overlaid.
import { html } from './vendor/lit-html.js';
import { redraw } from './connection.js';
import { chartGroups } from './curve-groups.js';
import { detailedCurves, saveCsv, withOmittedCurves } from './curve-points.js';
import { count, facts, figure } from './format.js';
import { colour, compact, enlargedTitle, legend, lineCharts, zoomOf } from './plot.js';
import { isFinitePoint } from './plot-view.js';
import { route } from './route.js';

/** @typedef {import('./curve-points.js').Source} Source */
/** @typedef {import('./plot-view.js').Point} Point */
/** @typedef {{target: HTMLInputElement}} InputEvent */

const CHARTS_PER_PAGE = 12;
/** The points that are fetched for all charts together, and the limits for one line. */
const POINT_BUDGET = 24000;
const MIN_LINE_POINTS = 200;
const MAX_LINE_POINTS = 3000;

const settings = { isLogarithmic: false, smoothing: 0, isSaving: false };
/** Which charts the user has asked for on the page at `path`. */
let choice = { path: '', filter: '', limit: CHARTS_PER_PAGE, includesOmitted: false };
/** The names as they were last drawn. Their order must not change while a chart is enlarged. */
let drawnNames = [];

/**
 * @param {object} target
 * @param {object} values
 */
function change(target, values) {
  Object.assign(target, values);
  redraw();
}

/**
 * An exponential moving average, corrected so that it does not start at zero.
 * @param {Point[]} points
 * @returns {Point[]}
 */
function smoothed(points) {
  const keep = settings.smoothing / 100;
  let sum = 0;
  let weight = 0;
  const weighted = points.filter((point) => point[2] !== 0);
  return weighted.map(([at, value, ownWeight = 1]) => {
    if (typeof value !== 'number') return [at, value];
    sum = sum * keep + value * ownWeight;
    weight = weight * keep + ownWeight;
    return [at, sum / weight];
  });
}

/**
 * Returns the points that smoothing averages, or `undefined` if there are none. A thinned curve has
 * only the extremes of its intervals, so their means take its place.
 * @param {Source} source
 * @param {ReturnType<typeof detailedCurves>} fetched
 * @param {string} name
 */
function pointsToAverage(source, { curves, means }, name) {
  const points = curves.get(name) ?? [];
  if (!source.thinned?.includes(name)) return points;
  if (!means?.get(name)?.length) return undefined;

  const notFinite = points.filter(([, value]) => typeof value !== 'number');
  return [...means.get(name), ...notFinite].toSorted((a, b) => a[0] - b[0]);
}

/**
 * @param {Source} source
 * @param {string} name
 */
const axisOf = ({ axes = {}, axis }, name) => (Object.hasOwn(axes, name) ? axes[name] : axis);

/**
 * Returns the axis of each name that needs a chart, which a value without a step does not.
 * @param {Source[]} sources
 * @param {string} [first]
 */
function chartAxes(sources, first) {
  const names = new Set();
  for (const source of sources) {
    for (const [name, points] of Object.entries(source.curves)) {
      if (points.length > 1 || axisOf(source, name) !== 'report') names.add(name);
    }
  }
  const rank = (/** @type {string} */ name) => (name === first ? 0 : /loss/i.test(name) ? 1 : 2);
  const axes = (/** @type {string} */ name) => {
    const having = sources.filter((source) => Object.hasOwn(source.curves, name));
    return [...new Set(having.map((source) => axisOf(source, name)))].join(' or ');
  };
  const sorted = [...names].toSorted((a, b) => rank(a) - rank(b));
  return new Map(sorted.map((name) => [name, axes(name)]));
}

/**
 * @param {Point[][]} lines
 * @param {string} axis
 */
function note(lines, axis) {
  const broken = lines.flat().find(([, value]) => typeof value !== 'number');
  if (broken) return html`<span class="phase Failed">${broken[1]} at ${axis} ${broken[0]}</span>`;
  const order = axis === 'report' ? 'in the order reported' : `by ${axis}`;
  if (lines.length > 1 || !lines[0].length) return order;
  const [at, value] = lines[0].at(-1);
  return `${compact(Number(value))} at ${axis} ${at}`;
}

function displayControls() {
  const setScale = (/** @type {InputEvent} */ { target }) =>
    change(settings, { isLogarithmic: target.checked });
  const setSmoothing = (/** @type {InputEvent} */ { target }) =>
    change(settings, { smoothing: target.valueAsNumber });
  return html`<label
      ><input type="checkbox" .checked=${settings.isLogarithmic} @change=${setScale} /> Log
      scale</label
    >
    <label
      >Smoothing <input type="range" max="95" .value=${settings.smoothing} @input=${setSmoothing}
    /></label>`;
}

/**
 * @param {Source[]} sources
 * @param {string[]} names
 * @param {import('./plot-axes.js').Span} [span]
 */
function csvButton(sources, names, span) {
  const save = async () => {
    change(settings, { isSaving: true });
    await saveCsv(sources, names, span);
    change(settings, { isSaving: false });
  };
  const whole = ['all', 'this curve'][names.length] ?? 'these curves';
  const label = `Save ${span ? 'this range' : whole} as CSV`;
  return sources.every((source) => source.job)
    ? html`<button ?disabled=${settings.isSaving} @click=${save}>
        ${settings.isSaving ? 'Saving…' : label}
      </button>`
    : null;
}

/**
 * Returns the charts of the names that share an axis, and why any points are missing.
 * @param {Source[]} sources
 * @param {string[]} names
 * @param {string} axis
 */
function chartsOf(sources, names, axis) {
  const span = zoomOf(axis);
  const groups = chartGroups(sources, names, axis);
  const detailed = groups.get(enlargedTitle()) ?? names;
  const share = Math.floor(POINT_BUDGET / sources.length / detailed.length);
  const limit = Math.min(MAX_LINE_POINTS, Math.max(MIN_LINE_POINTS, share));
  const fetched = sources.map((one) => detailedCurves(one, { axis, names: detailed, span, limit }));
  const gaps = fetched.flatMap((one) => one.gaps);

  const charts = [...groups].map(([title, group]) => {
    const hasLegend = group.length > 1;
    const drawn = group.flatMap((name) =>
      sources.map((source, index) => ({ name, source, index })),
    );
    const lines = drawn.map(({ name, index }) => fetched[index].curves.get(name) ?? []);
    const series = drawn.map(({ name, source, index }, place) => {
      const label = hasLegend ? name : source.name;
      const line = { name: label, colour: colour(place), points: lines[place] };
      if (!settings.smoothing) return line;

      const averaged = pointsToAverage(source, fetched[index], name);
      if (averaged) return { ...line, points: smoothed(averaged), unsmoothed: line.points };
      if (fetched[index].means?.has(name) && line.points.some(isFinitePoint)) {
        gaps.push(
          `The curves of "${source.name}" are not smoothed: that needs their points from a node.`,
        );
      }
      return line;
    });
    const controls = [displayControls(), csvButton(sources, group, span)];
    const { isLogarithmic } = settings;
    const caption = { title, note: note(lines, axis), hasLegend };
    return { ...caption, names: group, axis, isLogarithmic, series, controls };
  });
  return { charts, gaps };
}

/**
 * @param {number} hidden How many charts are known and not shown.
 * @param {number} omitted How many curves are only on the nodes.
 */
function moreButton(hidden, omitted) {
  if (!hidden && !omitted) return null;
  const limit = choice.limit + CHARTS_PER_PAGE;
  const showMore = () => change(choice, { limit, includesOmitted: true });
  return html`<p class="actions">
    <small>${count(hidden + omitted, 'more name')}</small>
    <button @click=${showMore}>Show more</button>
  </p>`;
}

function filterBox() {
  const setFilter = (/** @type {InputEvent} */ { target }) =>
    change(choice, { filter: target.value, includesOmitted: true });
  return html`<input
    type="search"
    name="curves"
    aria-label="Filter curves"
    placeholder="Filter curves"
    .value=${choice.filter}
    @input=${setFilter}
  />`;
}

/**
 * Lists the values of one job that have no chart, such as its printed settings and results.
 * @param {Source[]} sources
 * @param {(name: string) => boolean} isListed
 */
function singleValues(sources, isListed) {
  if (sources.length !== 1) return null;
  const curves = Object.entries(sources[0].curves).filter(([name]) => isListed(name));
  const values = curves.map(([name, points]) => [name, figure(points[0]?.[1])]);
  return facts(Object.fromEntries(values), 'inline');
}

/**
 * Draws a chart for each metric, or returns `null` if there is nothing to show. The chart of `first`
 * leads.
 * @param {Source[]} summaries
 * @param {{first?: string, controls?: unknown}} options
 */
export function overlaidCurves(summaries, { first, controls } = {}) {
  const { path } = route();
  if (choice.path !== path) {
    choice = { path, filter: '', limit: CHARTS_PER_PAGE, includesOmitted: false };
  }
  const completed = summaries.map((source) =>
    choice.includesOmitted ? withOmittedCurves(source) : { source, gaps: [] },
  );
  const sources = completed.map(({ source }) => source);
  const omitted = Math.max(0, ...sources.map((source) => source.omitted ?? 0));
  const axes = chartAxes(sources, first);
  const filter = choice.filter.toLowerCase();
  const matches = (/** @type {string} */ name) => name.toLowerCase().includes(filter);
  const values = singleValues(sources, (name) => !axes.has(name) && matches(name));
  if (!axes.size && !filter) return values && [values, moreButton(0, omitted)];

  const matching = [...axes.keys()].filter(matches);
  const isFrozen = enlargedTitle() && drawnNames.every((name) => axes.has(name));
  const names = isFrozen ? drawnNames : matching.slice(0, choice.limit);
  drawnNames = names;

  const groups = [...new Set(names.map((name) => axes.get(name)))].map((axis) => {
    const sharing = names.filter((name) => axes.get(name) === axis);
    return chartsOf(sources, sharing, axis);
  });
  const charts = groups.flatMap((group) => group.charts);
  charts.sort((a, b) => names.indexOf(a.names[0]) - names.indexOf(b.names[0]));
  const gaps = new Set([...completed, ...groups].flatMap((one) => one.gaps));
  const entries = sources.map(({ name }, index) => ({ name, colour: colour(index) }));
  return html`<div class="actions settings">
      ${controls} ${axes.size > CHARTS_PER_PAGE || omitted || filter ? filterBox() : null}
      ${displayControls()} ${csvButton(sources, [])}
    </div>
    ${gaps.size ? html`<p class="notice Waiting">${[...gaps].slice(0, 3).join(' ')}</p>` : null}
    ${sources.length > 1 ? legend(entries) : null}
    ${names.length || values ? lineCharts(charts) : html`<p class="lead">No matches.</p>`} ${values}
    ${moreButton(matching.length - names.length, omitted)}`;
}
