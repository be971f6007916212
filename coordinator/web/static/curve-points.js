// Fetches from the nodes what the summaries of curves leave out: points, names, and CSV files.
import { saveBlob, showError } from './actions.js';
import { call, printable, redraw } from './connection.js';

/** @typedef {import('./plot-axes.js').Span} Span */
/** @typedef {import('./plot-view.js').Point} Point */

/**
 * The curves of a job or a trial.
 * @typedef {object} Source
 * @property {string} name
 * @property {Record<string, Point[]>} curves The summaries, by name.
 * @property {string} axis What the positions count, unless `axes` has the name.
 * @property {Record<string, string>} [axes]
 * @property {string} [uid]
 * @property {Record<string, string>} [job] Its kind, namespace and name, if nodes have its points.
 * @property {number} [generation]
 * @property {string[]} [thinned] The curves of which the nodes have more points.
 * @property {number} [omitted] How many further curves the nodes have.
 */

/**
 * @typedef {object} Answer
 * @property {Record<string, Point[]>} curves
 * @property {Record<string, Point[]>} [means] The mean of each interval, with its weight.
 * @property {Record<string, string>} axes
 * @property {string[]} gaps
 */

/** Precedes the list of gaps at the end of a CSV file. Must match `points.rs`. */
const END_MARK = '\x1e';
const MAX_END_BYTES = 8192;
const MAX_REQUESTS = 100;
const RETRY_MS = 10000;

/**
 * The latest answer for each job and purpose, and the question that is or was last asked.
 * @type {Map<string, {question?: string, isPending?: boolean, answer?: Answer}>}
 */
const requests = new Map();

/**
 * @param {Source} source
 * @param {string[]} names
 * @param {Span} [span]
 */
function queryOf({ job }, names, span) {
  const range = span ? { from: String(span[0]), to: String(span[1]) } : {};
  return [...Object.entries({ ...job, ...range }), ...names.map((name) => ['curve', name])];
}

/**
 * Returns the latest answer, and asks again if the query or the job's curves have changed.
 * @param {Source} source
 * @param {string} purpose
 * @param {string[][]} query
 */
function ask(source, purpose, query) {
  const key = `${source.uid} ${purpose}`;
  const request = requests.get(key) ?? {};
  requests.delete(key);
  requests.set(key, request);
  if (requests.size > MAX_REQUESTS) requests.delete(requests.keys().next().value);

  const ends = Object.values(source.curves).map((points) => points.at(-1));
  const question = JSON.stringify([query, source.generation, ends]);
  if (request.isPending || request.question === question) return request.answer;

  Object.assign(request, { question, isPending: true });
  fetchAnswer(query).then((answer) => {
    Object.assign(request, { isPending: false, answer });
    if (answer.gaps.length) setTimeout(() => (request.question = undefined), RETRY_MS);
    redraw();
  });
  return request.answer;
}

/**
 * @param {string[][]} query
 * @returns {Promise<Answer>}
 */
async function fetchAnswer(query) {
  try {
    return JSON.parse(printable(await (await call('points', query)).text()));
  } catch (error) {
    return { curves: {}, axes: {}, gaps: [`Only a summary is shown: ${error.message}`] };
  }
}

/**
 * Adds the curves that the summary omits, once they have arrived.
 * @param {Source} source
 * @returns {{source: Source, gaps: string[]}}
 */
export function withOmittedCurves(source) {
  const answer = source.omitted ? ask(source, 'names', queryOf(source, [])) : undefined;
  if (!answer) return { source, gaps: [] };
  const added = Object.keys(answer.curves).filter((name) => !Object.hasOwn(source.curves, name));
  const curves = { ...answer.curves, ...source.curves };
  const axes = { ...answer.axes, ...source.axes };
  const thinned = [...source.thinned, ...added];
  return { source: { ...source, curves, axes, thinned, omitted: 0 }, gaps: answer.gaps };
}

/**
 * Returns the best points that are known so far for each name, and the means of thinned curves once
 * the nodes have answered.
 * @param {Source} source
 * @param {{axis: string, names: string[], span?: Span, limit: number}} wanted
 * @returns {{curves: Map<string, Point[]>, means?: Map<string, Point[]>, gaps: string[]}}
 */
export function detailedCurves(source, { axis, names, span, limit }) {
  const curves = new Map(Object.entries(source.curves));
  const thinned = names.filter((name) => source.thinned?.includes(name));
  if (!source.job || !thinned.length) return { curves, gaps: [] };

  const query = [...queryOf(source, thinned, span), ['limit', String(limit)]];
  const answer = ask(source, `points by ${axis}`, query);
  for (const [name, points] of Object.entries(answer?.curves ?? {})) {
    const summary = curves.get(name) ?? [];
    const before = summary.filter(([at]) => at < points[0][0]);
    const after = summary.filter(([at]) => at > points.at(-1)[0]);
    curves.set(name, [...before, ...points, ...after]);
  }
  const means = answer && new Map(Object.entries(answer.means ?? {}));
  return { curves, means, gaps: answer?.gaps ?? [] };
}

/**
 * Saves all points of the jobs in one file.
 * @param {Source[]} sources
 * @param {string[]} names All curves if it is empty.
 * @param {Span} [span]
 */
export async function saveCsv(sources, names, span) {
  const parts = [];
  const gaps = [];
  try {
    for (const source of sources) {
      const answer = await call('points', [...queryOf(source, names, span), ['csv', 'true']]);
      const file = await answer.blob();
      const end = await file.slice(-MAX_END_BYTES).text();
      if (!end.includes(END_MARK)) throw new Error('The download was interrupted.');
      const list = end.slice(end.lastIndexOf(END_MARK));
      const start = parts.length ? (await file.slice(0, 100).text()).indexOf('\n') + 1 : 0;
      parts.push(file.slice(start, file.size - new Blob([list]).size));
      gaps.push(...JSON.parse(list.slice(1)));
    }
  } catch (error) {
    showError('Cannot download the CSV file', error);
    return;
  }
  const name = sources.length === 1 ? `${sources[0].job.name}-curves.csv` : 'curves.csv';
  saveBlob(new Blob(parts, { type: 'text/csv' }), name);
  if (gaps.length) showError('Incomplete CSV file', new Error(printable(gaps.join(' '))));
}
