// Lays out the steps of a run: columns by depth, and each step in a row near its predecessors.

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
export function layOut(steps) {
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
