// Browses the files of a volume, or of a version of a model or a data set.
import { html } from './vendor/lit-html.js';
import { filePreview } from './artifacts.js';
import { call, printable, redraw } from './connection.js';
import { downloadButton, isArchive } from './downloads.js';
import { fileSize, section, sentence } from './format.js';
import { pager, table } from './lists.js';
import { route, withOptions } from './route.js';

/**
 * @typedef {{kind: string, namespace: string, name: string, version?: number}} Source
 * @typedef {{name: string, isDirectory: boolean, files: number, bytes: number}} Entry
 * @typedef {{total: number, from: number, rows: Entry[]}} Entries
 * @typedef {{fileBytes: ?number, entries: Entries, warnings: string[]}} Listing
 */

/** @type {{key: string, id: number, listing?: Listing, problem?: string} | undefined} */
let shown;
let lastId = 0;

function refresh() {
  shown = undefined;
  redraw();
}

addEventListener('hashchange', refresh);

/** @param {Source & {path: string, from: string}} query */
async function load(query) {
  /** @type {NonNullable<typeof shown>} */
  const request = { key: JSON.stringify(query), id: ++lastId };
  shown = request;
  try {
    request.listing = await (await call('files', query)).json();
  } catch (error) {
    request.problem = error.message;
  }
  redraw();
}

/** @type {(path: string, text: string) => unknown} */
const pathLink = (path, text) =>
  html`<a href=${withOptions({ path, filesFrom: 0 })}>${printable(text)}</a>`;

/** @param {string} text */
const notice = (text) => html`<p class="notice">${sentence(printable(text))}</p>`;

/**
 * @param {Source} source
 * @param {string} path
 * @param {string} [label]
 */
function download(source, path, label) {
  const title = path.split('/').at(-1) || source.name;
  /** @param {Response} answer */
  const fileName = (answer) => (isArchive(answer) ? `${title}.tar` : title);
  return downloadButton({ call: 'file', query: { ...source, path }, title, fileName }, label);
}

/**
 * @param {Source} source
 * @param {string} path
 * @param {Entries} entries
 */
function directory(source, path, entries) {
  if (!entries.total) return html`<p class="empty">This directory is empty.</p>`;

  /** @param {Entry} entry */
  const pathOf = ({ name }) => (path ? `${path}/${name}` : name);
  /** @type {{title: string, look?: string, cell: (entry: Entry) => unknown}[]} */
  const columns = [
    {
      title: 'Name',
      cell: (one) => pathLink(pathOf(one), one.isDirectory ? `${one.name}/` : one.name),
      look: 'long',
    },
    { title: 'Files', cell: (one) => (one.isDirectory ? one.files : null), look: 'number wide' },
    { title: 'Size', cell: (one) => fileSize(one.bytes), look: 'number' },
    { title: 'Actions', cell: (one) => download(source, pathOf(one)), look: 'number' },
  ];
  return [table(columns, entries.rows), pager(entries, 'filesFrom')];
}

/**
 * @param {Source} source
 * @param {string} path
 */
function contents(source, path) {
  const { id, listing, problem } = shown;
  if (problem) return notice(problem);
  if (!listing) return html`<p class="lead">Loading…</p>`;

  const { fileBytes: size, entries, warnings } = listing;
  const file = { output: printable(path), size };
  return [
    warnings.map(notice),
    size === null ? directory(source, path, entries) : filePreview(id, { ...source, path }, file),
  ];
}

/** @param {Source} source */
function browser(source) {
  const { options } = route();
  const names = (options.path ?? '').split('/').filter(Boolean);
  const path = names.join('/');
  const query = { ...source, path, from: options.filesFrom ?? '0' };
  if (shown?.key !== JSON.stringify(query)) load(query);

  const trail = names.map((name, at) => [' / ', pathLink(names.slice(0, at + 1).join('/'), name)]);
  const label = shown.listing?.fileBytes === null ? 'Download all' : 'Download';
  return html`<div class="files">
    <div class="head">
      <p class="lead">${pathLink('', source.name)}${trail}</p>
      <div class="actions">
        <button @click=${refresh}>Refresh</button>
        ${shown.listing ? download(source, path, label) : null}
      </div>
    </div>
    ${contents(source, path)}
  </div>`;
}

/**
 * @param {Source} source
 * @param {boolean} isAllowed
 */
export const fileSection = (source, isAllowed) =>
  section('Files', true, () =>
    isAllowed
      ? browser(source)
      : html`<p class="lead">Reading files requires the editor role in "${source.namespace}".</p>`,
  );
