// The curves of the values that jobs or trials have reported, overlaid.
import { html } from './vendor/lit-html.js';
import { redraw } from './connection.js';
import { colour, compact, legend, lineCharts } from './plot.js';

const settings = { isLogarithmic: false, smoothing: 0 };

function change(name, value) {
  settings[name] = value;
  redraw();
}

/** An exponential moving average, corrected so that it does not start at zero. */
function smoothed(points) {
  const keep = settings.smoothing / 100;
  let [sum, weight] = [0, 0];
  return points.map(([at, value]) => {
    [sum, weight] = [sum * keep + value, weight * keep + 1];
    return [at, sum / weight];
  });
}

/**
 * Draws one chart for each name. A source has a `name`, an `axis`, and `curves` by their names. The
 * chart of `first` leads.
 */
export function overlaidCurves(sources, { first, controls } = {}) {
  const names = [...new Set(sources.flatMap((source) => Object.keys(source.curves)))];
  const coloured = sources.map((source, index) => ({ ...source, colour: colour(index) }));
  const pointsOf = (source, name) =>
    Object.hasOwn(source.curves, name) ? source.curves[name] : [];
  const chart = (name) => {
    const [{ axis }, latest] = [sources[0], pointsOf(sources[0], name).at(-1)];
    return {
      title: name,
      note: sources.length === 1 ? `${compact(latest[1])} at ${axis} ${latest[0]}` : `by ${axis}`,
      axis,
      isLogarithmic: settings.isLogarithmic,
      series: coloured.map((source) => ({ ...source, points: smoothed(pointsOf(source, name)) })),
    };
  };
  return html`<div class="actions settings">
      ${controls}
      <label
        ><input
          type="checkbox"
          .checked=${settings.isLogarithmic}
          @change=${(event) => change('isLogarithmic', event.target.checked)}
        />
        Logarithmic</label
      >
      <label
        >Smoothing
        <input
          type="range"
          max="95"
          .value=${settings.smoothing}
          @input=${(event) => change('smoothing', event.target.value)}
      /></label>
    </div>
    ${sources.length > 1 ? legend(coloured) : null}
    ${lineCharts(names.toSorted((a, b) => (b === first) - (a === first)).map(chart))}`;
}
