// Decides which curves share a chart: those of one metric in training, validation and test.

/** @typedef {import('./curve-points.js').Source} Source */

/** Must match `vocabulary.rs`. */
const QUALIFIER = '(?:train|training|val|valid|validation|eval|test)';
const AFFIX = new RegExp(`^${QUALIFIER}[ _/.-]|[ _/.-]${QUALIFIER}$`, 'i');

/** @param {string} name */
const metricOf = (name) => name.replace(AFFIX, '');

/** @param {string} name */
const isEvaluation = (name) => AFFIX.test(name) && !/train/i.test(name);

/**
 * Returns the names of each chart by its title. The training comes first, so it keeps its colour.
 * @param {Source[]} sources
 * @param {string[]} names
 * @param {string} axis The axis of all the names.
 * @returns {Map<string, string[]>}
 */
export function chartGroups(sources, names, axis) {
  const end = (/** @type {string} */ name) => sources[0].curves[name].at(-1)?.[0];
  const sharesChart = (/** @type {string} */ a, /** @type {string} */ b) =>
    // With several jobs, the colours stand for the jobs.
    sources.length === 1 &&
    metricOf(a) === metricOf(b) &&
    // Numbered values belong together only if they are reported in turn.
    (axis !== 'report' || Math.abs(end(a) - end(b)) <= 1);

  /** @type {string[][]} */
  const groups = [];
  for (const name of names.toSorted((a, b) => Number(isEvaluation(a)) - Number(isEvaluation(b)))) {
    const group = groups.find(([first]) => sharesChart(first, name));
    if (group) group.push(name);
    else groups.push([name]);
  }
  return new Map(groups.map((group) => [group.join(', '), group]));
}
