// The page of a pipeline run: its progress, and the step that failed.
import { html } from './vendor/lit-html.js';
import { againButton, button, deleteButton } from './actions.js';
import { redraw } from './connection.js';
import { age, facts, heading, link, phase, phaseName, section, sentence } from './format.js';
import { layOut } from './graph.js';
import { pager, table } from './lists.js';
import { logView } from './log.js';
import { route, withOptions } from './route.js';

const BOX = { width: 160, height: 50 };
const CELL = { width: 204, height: 66 };
/** A step in a loop shows the first of these states that any iteration has. */
const STATES = ['FAILED', 'RUNNING', 'PENDING', 'CANCELED', 'SUCCEEDED', 'CACHED', 'SKIPPED'];

let layout;

function edge(from, to) {
  const y = (node) => node.row * CELL.height + BOX.height / 2;
  const [left, right] = [from.column * CELL.width + BOX.width, to.column * CELL.width];
  const gap = CELL.width - BOX.width;
  const curve = (x, y1, y2) => `C${x + gap / 2} ${y1} ${x + gap / 2} ${y2} ${x + gap} ${y2}`;
  if (to.column === from.column + 1) return `M${left} ${y(from)}${curve(left, y(from), y(to))}`;
  // A longer edge runs between two rows, so that it does not seem to end at the boxes it passes.
  const between = y(from) + CELL.height / 2;
  return `M${left} ${y(from)}${curve(left, y(from), between)}H${right - gap}${curve(right - gap, between, y(to))}`;
}

function box(view, node) {
  const counts = view.counts[node.index];
  const all = Object.values(counts).reduce((sum, n) => sum + n, 0);
  const state =
    STATES.find((state) => counts[state]) ?? (isActive(view.run) ? 'PENDING' : 'SKIPPED');
  const place = `left: ${node.column * CELL.width}px; top: ${node.row * CELL.height}px; width: ${BOX.width}px; height: ${BOX.height}px`;
  return html`<a
    class="step ${phaseName(state)} ${node.children.length ? 'group' : ''}"
    .style=${place}
    title=${node.path}
    href=${withOptions({ step: node.path, from: 0 })}
    aria-current=${node.path === view.step}
  >
    <b>${node.name}</b> ${all > 1 ? `${counts[state]} of ${all} ` : ''}${state.toLowerCase()}</a
  >`;
}

function scrollToStep(path) {
  const node = layout.columns.flat().find((node) => node.path === path);
  if (node)
    document
      .querySelector('.graph')
      .scrollTo((node.column - 0.5) * CELL.width, (node.row - 2) * CELL.height);
}

/** Only the boxes in and near the visible part are drawn. */
function graph(view) {
  if (layout?.steps !== view.graph) {
    const isNew = !document.querySelector('.graph');
    layout = { steps: view.graph, columns: layOut(view.graph) };
    if (isNew) queueMicrotask(() => scrollToStep(view.step));
  }
  const { columns } = layout;
  const { scrollLeft = 0, scrollTop = 0 } = document.querySelector('.graph') ?? {};
  const [column, row] = [scrollLeft / CELL.width, scrollTop / CELL.height];
  const isNear = (node) =>
    Math.abs(node.column - column - 3) < 6 && (node.row === 0 || Math.abs(node.row - row - 4) < 8);
  const nodes = columns.flat();
  const edges = nodes.flatMap((to) =>
    to.previous.filter((from) => isNear(from) || isNear(to)).map((from) => edge(from, to)),
  );
  const height = Math.max(0, ...columns.map((column) => column.length)) * CELL.height;
  return html`<div class="graph scrolls" @scroll=${redraw}>
    <svg
      class="chart"
      aria-hidden="true"
      width=${Math.max(0, (columns.length - 1) * CELL.width + BOX.width)}
      height=${height}
    >
      <path class="axis" d=${edges.join('')} />
    </svg>
    ${nodes.map((node) => (isNear(node) ? box(view, node) : null))}
  </div>`;
}

function task({ path, phase: state, detail, job, log, inputs, outputs }, index) {
  const values = (title, all) =>
    Object.keys(all).length ? [html`<h3>${title}</h3>`, facts(all, 'pairs')] : null;
  return html`<li>
    <div>
      <b>${job ? link(job, path) : path}</b> ${phase(state)}
      <p>${sentence(detail ?? (state === 'RUNNING' ? job?.detail : ''))}</p>
      ${log && index === 0 ? logView(log, job.phase) : null}
      ${values('Inputs', inputs)}${values('Outputs and artifacts', outputs)}
    </div>
  </li>`;
}

function compare({ run, others, comparison }) {
  const choose = (event) => location.replace(withOptions({ with: event.target.value }));
  const option = ({ uid, name }) =>
    html`<option value=${uid} .selected=${uid === route().options.with}>${name}</option>`;
  const side = (which) => (row) =>
    row.ours === row.theirs ? row[which] : html`<mark>${row[which] ?? '–'}</mark>`;
  const columns = comparison && [
    { title: 'Value', cell: (row) => row.name },
    { title: run.name, cell: side('ours') },
    { title: link(comparison.other), cell: side('theirs') },
  ];
  return html`<select aria-label="The run to compare with" @change=${choose}>
      <option value="">Choose a run</option>
      ${others.map(option)}
    </select>
    ${comparison && table(columns, comparison.rows)}`;
}

const isActive = (run) => ['PENDING', 'RUNNING'].includes(run.phase);

function buttons(run) {
  const may = run.verbs.includes('patch');
  return [
    may && ['FAILED', 'CANCELED'].includes(run.phase)
      ? button('Retry', run, { count: run.retries + 1 })
      : null,
    againButton(run),
    may && isActive(run)
      ? button('Terminate', run, { loss: 'Its running steps stop, and no others start.' })
      : null,
    deleteButton(run, 'Its steps, their logs, and artifacts that no other run needs are deleted.'),
  ];
}

export function run(view) {
  const { run, tasks, failedAt } = view;
  const done = view.counts.filter(
    (counts) => Object.keys(counts).length && !counts.PENDING && !counts.RUNNING,
  );
  const answers = {
    RUNNING: `has finished ${done.length} of ${view.graph.length} steps`,
    SUCCEEDED: 'has succeeded',
    FAILED: failedAt ? `has failed at ${failedAt}` : 'has failed',
  };
  return [
    heading(
      `${run.title || run.name} ${answers[run.phase] ?? `is ${run.phase.toLowerCase()}`}`,
      sentence(run.detail),
      buttons(run),
    ),
    facts({
      Namespace: run.namespace,
      Created: `${age(run.created)} ago`,
      Retries: run.retries || null,
    }),
    section('Steps', view.graph.length, () => graph(view)),
    section(`Step ${view.step}`, view.step, () =>
      tasks.total
        ? [
            html`<ul class="rows">
              ${tasks.rows.map(task)}
            </ul>`,
            pager(tasks),
          ]
        : 'It has not begun.',
    ),
    section('Parameters', Object.keys(view.parameters).length, () =>
      facts(view.parameters, 'pairs'),
    ),
    section('Side by side', view.others.length, () => compare(view)),
  ];
}
