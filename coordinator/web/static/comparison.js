// Runs side by side, with their differences first.
import { html } from './vendor/lit-html.js';
import { classificationPlots } from './classification.js';
import { count, figure, link, number, phase, sentence, took } from './format.js';
import { table } from './lists.js';

/** Results are rounded unless that would make different values look equal. */
function shownValue({ section, values }, index) {
  const value = values[index];
  if (typeof value !== 'string' || !['Results', 'Curves'].includes(section)) return value;
  const hidesDifference = values.some(
    (other) => other !== value && number(other) === number(value),
  );
  return hidesDifference ? value : figure(value);
}

function valueTable(runs, rows, hasSections) {
  const column = (run, index) => ({
    title: link(run, run.title || run.name),
    cell: (row) => shownValue(row, index),
    look: 'long',
    isKept: true,
  });
  const section = { title: 'Section', cell: (row) => (hasSections ? row.section : null) };
  return table([section, { title: 'Value', cell: (row) => row.name }, ...runs.map(column)], rows);
}

function plotsOf({ runs, plots }, name) {
  const sources = runs.map((run, index) => ({
    name: run.title || run.name,
    metadata: plots[index][name] ?? {},
  }));
  return [html`<h3>${name}</h3>`, classificationPlots(sources)];
}

/** The rows of a comparison. `overall` rows follow those that differ. */
export function differences(compared, { overall = [], hasSections = false }) {
  const { runs, different, equal, notes } = compared;
  const equalValues = html`<details>
    <summary>${count(equal.length, 'value is', 'values are')} equal</summary>
    ${valueTable(runs, equal, hasSections)}
  </details>`;
  return [
    html`<p class="lead">
      ${different.length ? count(different.length, 'value differs', 'values differ') : 'No value differs'}.
    </p>`,
    valueTable(runs, [...different, ...overall], hasSections),
    equal.length ? equalValues : null,
    notes.map((note) => html`<p class="lead">${sentence(note)}</p>`),
  ];
}

export function comparison(compared) {
  const { runs, plots } = compared;
  const overall = [
    { name: 'Status', values: runs.map((run) => phase(run.phase)) },
    { name: 'Duration', values: runs.map(took) },
  ];
  return [
    differences(compared, { overall }),
    [...new Set(plots.flatMap(Object.keys))].map((name) => plotsOf(compared, name)),
  ];
}
