// The measured use of GPUs, CPUs and memory by nodes and ranks.
import { html } from './vendor/lit-html.js';
import { bytes } from './format.js';
import { colour, compact, legend, lineCharts, sparkline } from './plot.js';

const MIB = 2 ** 20;
const percent = (value) => `${Math.round(value)} %`;
const gibibytes = (value) => `${compact(value)} GiB`;

/** A reading is a list: its time, and then the values at these indexes. Memory is in MiB. */
const MEASURES = [
  { title: 'GPU', index: 3, text: percent, most: () => 100 },
  { title: 'GPU memory', index: 4, text: (value) => bytes(value * MIB), isMemory: true },
  {
    title: 'CPU',
    index: 1,
    text: (value) => `${value.toFixed(1)} cores`,
    most: (node) => node?.cores,
  },
  {
    title: 'Memory',
    index: 2,
    text: (value) => bytes(value * MIB),
    isMemory: true,
    most: (node) => node?.mebibytes,
  },
];

const line = ({ points, interval }, index, unit = 1) => ({
  points: points.filter((one) => one[index] !== null).map((one) => [one[0], one[index] / unit]),
  maxGap: 3.5 * interval,
});

const current = (reading, { index, text }) =>
  (reading?.[index] ?? null) === null ? '–' : text(reading[index]);

/** Draws the `history` of each source. The axes of a node's charts end at its capacity. */
export function utilizationCharts(sources, node) {
  const coloured = sources.map((source, index) => ({ ...source, colour: colour(index) }));
  const chart = (measure) => {
    const { title, index, isMemory, most, text } = measure;
    const isLarge = sources.some(({ history }) => history.points.some((one) => one[index] >= 1024));
    const unit = isMemory && (isLarge || most?.(node)) ? 1024 : 1;
    const mebibytes = (value) => `${Math.round(value)} MiB`;
    const other = text === percent ? percent : compact;
    return {
      title: title === 'CPU' ? 'CPU cores' : title,
      note: sources[0].now && `${current(sources[0].now, measure)} now`,
      isTime: true,
      from: 0,
      to: most?.(node) ? most(node) / unit : undefined,
      format: isMemory ? (unit > 1 ? gibibytes : mebibytes) : other,
      series: coloured.map((source) => ({ ...source, ...line(source.history, index, unit) })),
    };
  };
  return [sources.length > 1 ? legend(coloured) : null, lineCharts(MEASURES.map(chart))];
}

/** Returns the table columns for the current readings that any of the rows has. */
export const readingColumns = (rows) =>
  MEASURES.filter(({ index }) => rows.some((row) => row.now[index] !== null)).map((measure) => ({
    title: measure.title,
    cell: (row) => current(row.now, measure),
    look: `number amount ${measure.title === 'GPU memory' ? 'wide' : ''}`,
  }));

/** The current readings of a node, each with its last minutes. */
export function sparklines({ now, history }, node) {
  const item = (measure) =>
    html`<div>
      <dt>${measure.title}</dt>
      <dd>
        ${sparkline(line(history, measure.index), measure.most(node))}${current(now, measure)}
      </dd>
    </div>`;
  const isShown = ({ most, index }) => most && (index !== 3 || now[index] !== null);
  return html`<dl class="inline readings">${MEASURES.filter(isShown).map(item)}</dl>`;
}
