// Draws the ROC curves and confusion matrices in an artifact's metadata. A step may write anything
// there, so nothing about its shape is assumed.
import { html } from './vendor/lit-html.js';
import { colour, legend, lineCharts } from './plot.js';

const MAX_CLASSES = 40;
const MAX_SLICES = 8;
const ROC_WIDTH = 380;

const list = (value) => (Array.isArray(value) ? value : []);

function rocLine({ name, metadata, colour }) {
  const points = list(metadata.confidenceMetrics)
    .map((one) => [one?.falsePositiveRate ?? 0, one?.recall ?? 0])
    .filter((point) =>
      point.every((value) => typeof value === 'number' && value >= 0 && value <= 1),
    )
    .sort((a, b) => a[0] - b[0] || a[1] - b[1]);
  const area = points
    .slice(1)
    .reduce((sum, [x, y], at) => sum + ((x - points[at][0]) * (y + points[at][1])) / 2, 0);
  return { name, points, colour, area: `AUC ${area.toFixed(3)}` };
}

function roc(lines) {
  const named = lines.map((line) => ({ ...line, name: `${line.name}, ${line.area}` }));
  const chart = {
    title: 'ROC curve',
    note: `${lines.length > 1 ? '' : `${lines[0].area}; `}recall by false positive rate`,
    axis: 'false positive rate',
    from: 0,
    to: 1,
    span: [0, 1],
    isFraction: true,
    hasDiagonal: true,
    series: lines,
  };
  return html`<div>
    ${lineCharts([chart], ROC_WIDTH)}${lines.length > 1 ? legend(named) : null}
  </div>`;
}

function matrix({ name, metadata: { confusionMatrix } }, isNamed) {
  const all = list(confusionMatrix?.rows).map((one) => list(one?.row).map(Number));
  if (!all.length) return null;
  const rows = all.slice(0, MAX_CLASSES);
  const label = (index) =>
    String(list(confusionMatrix.annotationSpecs)[index]?.displayName ?? index);
  const row = (counts, actual) => {
    const total = counts.reduce((sum, count) => sum + (count || 0), 0) || 1;
    const cell = (_, predicted) => {
      const share = Math.min(1, Math.max(0, (counts[predicted] || 0) / total));
      const title = `${Math.round(100 * share)} % of ${label(actual)} predicted as ${label(predicted)}`;
      return html`<td title=${title} .style=${`--share: ${55 * share}%`}>${counts[predicted]}</td>`;
    };
    return html`<tr>
      <th scope="row">${label(actual)}</th>
      ${rows.map(cell)}
    </tr>`;
  };
  const part =
    all.length > rows.length ? `, the first ${rows.length} of ${all.length} classes` : '';
  return html`<figure>
    <figcaption>
      <b>Confusion matrix${isNamed ? ` of ${name}` : ''}</b> <small>rows are actual${part}</small>
    </figcaption>
    <div class="scrolls" tabindex="0" role="group" aria-label="Confusion matrix of ${name}">
      <table class="matrix">
        <thead>
          <tr>
            <td></td>
            ${rows.map((_, index) => html`<th scope="col">${label(index)}</th>`)}
          </tr>
        </thead>
        <tbody>
          ${rows.map(row)}
        </tbody>
      </table>
    </div>
  </figure>`;
}

/** Overlays the ROC curves of sources, each with a `name` and `metadata`, and lists their matrices. */
export function classificationPlots(sources) {
  const slices = (source) =>
    list(source.metadata.evaluationSlices)
      .slice(0, MAX_SLICES)
      .map((one) => ({
        name: `${sources.length > 1 ? `${source.name}, ` : ''}${one?.slice}`,
        metadata: one?.sliceClassificationMetrics ?? {},
      }));
  const all = [...sources, ...sources.flatMap(slices)]
    .filter(({ metadata }) => metadata.confidenceMetrics || metadata.confusionMatrix)
    .map((source, index) => ({ ...source, colour: colour(index) }));
  const lines = all.map(rocLine).filter((line) => line.points.length);
  return all.length
    ? html`<div class="plots">
        ${lines.length ? roc(lines) : null}${all.map((one) => matrix(one, all.length > 1))}
      </div>`
    : null;
}
