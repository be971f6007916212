// Draws the steps of a pipeline: columns by depth, and each step in a row near its predecessors.
import { html } from './vendor/lit-html.js';
import { redraw } from './connection.js';

const BOX = { width: 176, height: 50 };
const CELL = { width: 220, height: 66 };

let layout;

/**
 * Steps in a group follow the group's own box, and the group's successors follow its last steps.
 */
function connect(steps) {
  const nodes = new Map(
    steps.map((step, index) => [step.path, { ...step, index, children: [], next: [], column: 0 }]),
  );
  for (const node of nodes.values()) {
    const prefix = node.path.slice(0, node.path.lastIndexOf('/') + 1);
    node.group = nodes.get(prefix.slice(0, -1));
    node.group?.children.push(node);
    node.siblings = node.after.map((name) => nodes.get(prefix + name)).filter(Boolean);
    for (const sibling of node.siblings) sibling.isFollowed = true;
  }
  const ends = (node) =>
    node.children.length
      ? node.children.filter((child) => !child.isFollowed).flatMap(ends)
      : [node];
  for (const node of nodes.values()) {
    node.previous =
      node.group && !node.siblings.length ? [node.group] : node.siblings.flatMap(ends);
    node.missing = node.previous.length;
    for (const previous of node.previous) previous.next.push(node);
  }
  return [...nodes.values()];
}

/**
 * Columns of steps, each step with its `index` in `steps`, `column`, `row` and `previous` steps.
 */
function layOut(steps) {
  const ready = connect(steps).filter((node) => !node.missing);
  const columns = [];
  for (const node of ready) {
    (columns[node.column] ??= []).push(node);
    for (const next of node.next) {
      next.column = Math.max(next.column, node.column + 1);
      if (--next.missing === 0) ready.push(next);
    }
  }
  for (const column of columns) {
    for (const node of column) {
      node.row = node.previous.reduce((sum, one) => sum + one.row, 0) / (node.previous.length || 1);
    }
    column.sort((a, b) => a.row - b.row).forEach((node, row) => (node.row = row));
  }
  return columns;
}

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

function box(node, selected, description) {
  const place = `left: ${node.column * CELL.width}px; top: ${node.row * CELL.height}px; width: ${BOX.width}px; height: ${BOX.height}px`;
  const look = `step ${node.children.length ? 'group' : ''}`;
  if (!description) {
    return html`<div class="${look} planned" .style=${place} title=${node.name}>
      <b>${node.name}</b>
    </div>`;
  }
  return html`<a
    class="${look} ${description.look}"
    .style=${place}
    title=${node.name}
    href=${description.href}
    aria-current=${node.path === selected}
  >
    <b>${node.name}</b> ${description.text}</a
  >`;
}

function scrollToStep(path) {
  const node = layout.columns.flat().find((node) => node.path === path);
  const graph = document.querySelector('.graph');
  if (node) graph.scrollTo((node.column - 0.5) * CELL.width, (node.row - 2) * CELL.height);
}

/**
 * Draws the boxes in and near the visible part. For a run, `describe` returns the `look`, `href` and
 * `text` of a step.
 */
export function graphView(steps, selected, describe) {
  if (layout?.steps !== steps) {
    const isNew = !document.querySelector('.graph');
    layout = { steps, columns: layOut(steps) };
    if (isNew) queueMicrotask(() => scrollToStep(selected));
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
  return html`<div
    class="graph scrolls"
    tabindex=${describe ? -1 : 0}
    role="group"
    aria-label="Steps"
    @scroll=${redraw}
  >
    <svg
      class="chart"
      aria-hidden="true"
      width=${Math.max(0, (columns.length - 1) * CELL.width + BOX.width)}
      height=${height}
    >
      <path class="axis" d=${edges.join('')} />
    </svg>
    ${nodes.map((node) => (isNear(node) ? box(node, selected, describe?.(node)) : null))}
  </div>`;
}
