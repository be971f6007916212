// The table of jobs, trials, runs and model versions. The coordinator filters and sorts all rows by
// the options in the address, so that a link shows the same table.
import { html } from './vendor/lit-html.js';
import { count, figure } from './format.js';
import { filterBox, pager, table } from './lists.js';
import { listed, route, withOptions } from './route.js';

/**
 * @typedef {Record<string, any>} Row
 *
 * @typedef {object} Results What the coordinator sends.
 * @property {number} total
 * @property {number} from
 * @property {Row[]} rows Each has an `id`, and one of `cells` for each of the columns.
 * @property {string[]} columns Parameters and metrics, such as `metric:loss`.
 * @property {string[]} offered The first columns that match the option `find`.
 * @property {number} offeredTotal
 * @property {{sort: string, descending: boolean}} order
 * @property {string[]} problems
 * @property {number} [unread] The rows that the coordinator has yet to read.
 *
 * @typedef {object} Column
 * @property {unknown} title
 * @property {(row: Row) => unknown} cell
 * @property {string} [sort]
 * @property {string} [look]
 * @property {boolean} [isKept]
 *
 * @typedef {object} Layout
 * @property {Column} name The first column.
 * @property {Column[]} before The columns before the parameters and metrics.
 * @property {Column[]} after
 * @property {{ids: string[], limit: number}} [choice] The rows whose curves are overlaid.
 * @property {string[]} [menus] The filters beside the text: `only` and `age`.
 * @property {(column: string) => unknown} [titleOf] Replaces a title. Null hides the column.
 */

/** As `MAX_EXPANDED` and `MAX_COLUMNS` in `table.rs`. */
const MAX_EXPANDED = 10;
const MAX_COLUMNS = 40;

/** @type {Column} */
const PROJECT_COLUMN = { title: 'Project', sort: 'project', cell: (row) => row.project };

const MENUS = {
  only: {
    label: 'Status',
    values: {
      '': 'Any status',
      running: 'Running',
      waiting: 'Waiting',
      suspended: 'Suspended',
      ended: 'Finished',
      succeeded: 'Succeeded',
      failed: 'Failed',
      marked: 'Marked',
    },
  },
  age: {
    label: 'Created',
    values: { '': 'Any time', day: 'Last 24 hours', week: 'Last 7 days', month: 'Last 30 days' },
  },
};

/** @param {Record<string, unknown>} changes */
const change = (changes) => location.replace(withOptions(changes));

/**
 * @param {string[]} items
 * @param {string} item
 */
const toggled = (items, item) =>
  items.includes(item) ? items.filter((other) => other !== item) : [...items, item];

/** @param {string} item An item of a list in the address. */
const escapeItem = (item) => item.replace(/[%,]/g, encodeURIComponent);

/** @param {string} column */
function parseColumn(column) {
  const kind = column.slice(0, column.indexOf(':'));
  const name = column.slice(kind.length + 1);
  return { kind, name, title: kind === 'min' || kind === 'max' ? `${name} (${kind})` : name };
}

/** @param {Event} event A click outside the menu of columns closes it, and so does Escape. */
function closeMenu(event) {
  const open = document.querySelector('.menu[open]');
  const isOutside = event.type === 'pointerdown' && !event.composedPath().includes(open);
  if (isOutside || (event instanceof KeyboardEvent && event.key === 'Escape')) {
    open?.removeAttribute('open');
  }
}

addEventListener('pointerdown', closeMenu);
addEventListener('keydown', closeMenu);

/** @param {string} option */
function menu(option) {
  const { label, values } = MENUS[option];
  const chosen = route().options[option] ?? '';
  const choose = ({ target }) => change({ [option]: target.value, from: 0 });
  return html`<select aria-label=${label} @change=${choose}>
    ${Object.entries(values).map(
      ([value, text]) =>
        html`<option value=${value} .selected=${value === chosen}>${text}</option>`,
    )}
  </select>`;
}

/**
 * @param {Results} results
 * @param {Layout} layout
 */
function columnMenu({ columns, offered, offeredTotal, order }, { titleOf }) {
  const { options } = route();
  if (!offeredTotal && !options.find && !options.columns) return null;

  /**
   * @param {string} column
   * @param {boolean} isShown
   */
  const toggle = (column, isShown) => {
    // The address is newer than `columns` if the coordinator has not answered the last click yet.
    const current = route().options.columns ? listed('columns') : columns.map(escapeItem);
    const others = current.filter((one) => one !== escapeItem(column) && one !== 'none');
    const escaped = isShown ? [...others, escapeItem(column)] : others;
    const unsorted = column === order.sort ? { sort: '', descending: '' } : {};
    change({ columns: escaped.join(',') || 'none', ...unsorted });
  };
  /** @param {string} column */
  const item = (column) => {
    const { kind, name } = parseColumn(column);
    const isShown = columns.includes(column);
    return html`<label
      ><input
        type="checkbox"
        .checked=${isShown}
        ?disabled=${!isShown && columns.length >= MAX_COLUMNS}
        @change=${({ target }) => toggle(column, target.checked)}
      /><span class="clipped" title=${name}>${name}</span> <small>${kind}</small></label
    >`;
  };

  const unoffered = options.find ? [] : columns.filter((column) => !offered.includes(column));
  const all = [...unoffered, ...offered];
  const unlisted = offeredTotal - offered.length;
  return html`<details class="menu">
    <summary class="button">Columns</summary>
    <div class="card">
      ${filterBox('Find a parameter or metric', 'find')}
      <div class="choices">${all.filter((column) => titleOf?.(column) !== null).map(item)}</div>
      ${all.length ? null : html`<small>No matches.</small>`}
      ${unlisted ? html`<small>Type a name to find the other ${unlisted}.</small>` : null}
      ${options.columns ? html`<button @click=${() => change({ columns: '' })}>Reset</button>` : null}
    </div>
  </details>`;
}

/**
 * @param {Results} results
 * @param {Layout} layout
 * @returns {Column[]}
 */
function valueColumns({ columns }, { titleOf }) {
  const isChosen = Boolean(route().options.columns);
  return columns.flatMap((column, index) => {
    const { kind, title } = parseColumn(column);
    const special = titleOf?.(column);
    if (special === null) return [];
    const isText = kind === 'parameter';
    return {
      title: special ?? title,
      sort: column,
      look: `value ${isText ? 'parameter' : 'metric number'}`,
      isKept: isChosen,
      cell: (row) => figure(row.cells[index]),
    };
  });
}

/**
 * @param {Layout['choice']} choice
 * @returns {Column}
 */
function checkBoxes({ ids, limit }) {
  /** @param {Row} row */
  const cell = (row) => {
    if (['InferenceService', 'Notebook', 'Tensorboard'].includes(row.kind)) return null;
    const isChosen = ids.includes(row.id);
    const isFull = !isChosen && ids.length >= limit;
    // The address is newer than `ids` if the coordinator has not answered the last click yet.
    const choose = ({ target }) => {
      const current = route().options.with ? listed('with') : ids;
      const others = current.filter((id) => id !== row.id && id !== 'none');
      change({ with: (target.checked ? [...others, row.id] : others).join(',') || 'none' });
    };
    return html`<input
      type="checkbox"
      aria-label="Curves of ${row.title || row.name}"
      title=${isFull ? `At most ${limit} can be overlaid` : 'Overlay its curves'}
      .checked=${isChosen}
      ?disabled=${isFull}
      @change=${choose}
    />`;
  };
  return { title: html`<span class="unseen">Curves</span>`, look: 'check', cell };
}

/** @param {Row} row */
function expander(row) {
  const isOpen = Boolean(row.children);
  const open = () =>
    change({ open: toggled(listed('open'), row.id).slice(-MAX_EXPANDED).join(',') });
  return html`<button
    class="expander"
    aria-label="Jobs of ${row.title || row.name}"
    aria-expanded=${isOpen}
    @click=${open}
  ></button>`;
}

/**
 * Returns the rows in the order of their lines, each followed by its children.
 * @param {Row[]} rows
 */
const lines = (rows) =>
  rows.flatMap((row) => [row, ...(row.children ?? []).map((job) => ({ ...job, isChild: true }))]);

/**
 * @param {Column} name
 * @param {Row[]} rows
 * @returns {Column}
 */
function nameColumn(name, rows) {
  const hasOwners = rows.some((row) => row.childCount);
  /** @param {Row} row */
  const cell = (row) => {
    const indent = html`<span class="indent ${row.isChild ? 'child' : ''}"></span>`;
    const isCut = row.children && row.children.length < row.childCount;
    return [
      row.childCount ? expander(row) : hasOwners ? indent : null,
      name.cell(row),
      isCut ? html`<small class="detail">first ${row.children.length} shown</small>` : null,
    ];
  };
  return { ...name, look: 'name', cell };
}

/**
 * Renders a table for each project. Each leaves out the columns in which it has no values.
 * @param {Column[]} columns
 * @param {Results} results
 */
function projectTables(columns, { rows, order }) {
  const projects = Map.groupBy(rows, (row) => row.directory ?? '');
  // A ranking compares the rows of all projects.
  if (projects.size < 2 || route().options.sort) {
    const project = projects.size < 2 ? [] : [PROJECT_COLUMN];
    return html`<div class="results">${table([...columns, ...project], lines(rows), order)}</div>`;
  }
  return [...projects].map(([directory, own]) => {
    const { project } = own[0];
    const only = withOptions({ filter: `project="${project}"`, from: 0 });
    const name = html`<a href=${only}>${project}</a> <small>${directory}</small>`;
    return html`<h2>${directory ? name : 'Without a folder'}</h2>
      <div class="results">${table(columns, lines(own), order)}</div>`;
  });
}

/**
 * @param {Results} results
 * @param {Layout} layout
 */
export function resultTable(results, layout) {
  const { rows, problems, unread } = results;
  const { name, before, after, choice, menus = ['only', 'age'] } = layout;
  const { filter, only, age } = route().options;
  const columns = [
    ...(choice ? [checkBoxes(choice)] : []),
    nameColumn(name, rows),
    ...before,
    ...valueColumns(results, layout),
    ...after,
  ];

  const clear = withOptions({ filter: '', only: '', age: '', from: 0 });
  const isFilteredOut = !rows.length && !unread && (filter || only || age);
  return html`<div class="toolbar">
      ${filterBox('Filter, such as: resnet loss<0.5')} ${menus.map(menu)}
      ${columnMenu(results, layout)}
    </div>
    ${problems.map((problem) => html`<p class="notice Waiting" role="status">${problem}</p>`)}
    ${
      unread
        ? html`<p class="notice Running" role="status">
            Reading ${count(unread, 'older row')}. Until then, the table is incomplete.
          </p>`
        : null
    }
    ${projectTables(columns, results)}
    ${isFilteredOut ? html`<p class="empty">No matches. <a href=${clear}>Show all</a></p>` : null}
    ${pager(results)}`;
}
