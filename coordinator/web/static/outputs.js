// The files that a job has written on its nodes.
import { html } from './vendor/lit-html.js';
import { call, redraw } from './connection.js';
import { downloadButton, isArchive } from './downloads.js';
import { count, fileSize, section, sentence } from './format.js';
import { table } from './lists.js';

/**
 * @typedef {{kind: string, namespace: string, name: string, uid: string, phase: string}} Job
 * @typedef {{path: string, bytes: number, files?: number, nodes?: string[]}} Row
 * @typedef {{rows: Row[], count: number, summary: string, missing: ?string, warnings: string[]}} Listing
 */

/**
 * The listing of the job whose page is open. Its key changes when the job is likely to have others.
 * @type {{key: string, uid: string, listing?: Listing} | undefined}
 */
let shown;

addEventListener('hashchange', () => {
  shown = undefined;
});

/**
 * @param {Job} job
 * @param {string} key
 */
async function load({ kind, namespace, name, uid }, key) {
  const request = { key, uid, listing: shown?.uid === uid ? shown.listing : undefined };
  shown = request;
  try {
    request.listing = await (await call('outputs', { kind, namespace, name })).json();
  } catch (error) {
    const missing = error instanceof Error ? error.message : String(error);
    request.listing = { rows: [], count: 0, summary: '', missing, warnings: [] };
  }
  redraw();
}

/**
 * @param {Job} job
 * @param {string} [path] Without it, the button downloads all outputs.
 */
function button(job, path) {
  const { kind, namespace, name } = job;
  const base = path?.split('/').at(-1) ?? `${name}-outputs`;
  const download = {
    call: 'download',
    query: { kind, namespace, name, ...(path === undefined ? {} : { path }) },
    title: path ?? base,
    fileName: (/** @type {Response} */ answer) => (isArchive(answer) ? `${base}.tar` : base),
    // A node may have stopped answering since the page listed the files.
    onSaved: () => shown && load(job, shown.key),
  };
  return downloadButton(download, path === undefined ? 'Download all' : 'Download');
}

/** @param {{job: Job, generation: number, seesOutputs: boolean}} view */
export function outputSection({ job, generation, seesOutputs }) {
  if (!seesOutputs || !generation || job.phase === 'Deleting') return null;
  const key = JSON.stringify([job.uid, job.phase, generation]);
  if (shown?.key !== key) load(job, key);

  const listing = shown?.listing;
  if (!listing) return null;
  const isRunning = job.phase === 'Running';
  /** @type {{title: string, look?: string, cell: (row: Row) => unknown}[]} */
  const columns = [
    { title: 'Path', cell: (row) => row.path, look: 'long' },
    { title: 'Files', cell: (row) => row.files, look: 'number' },
    { title: 'Size', cell: (row) => fileSize(row.bytes), look: 'number' },
    { title: 'Nodes', cell: (row) => row.nodes?.join(', '), look: 'wide' },
    { title: '', cell: (row) => button(job, row.path) },
  ];
  const refresh = html`<button @click=${() => load(job, key)}>Refresh</button>`;
  const mayChange = isRunning || listing.missing || listing.warnings.length;
  return section('Outputs', listing.count || mayChange, () => [
    listing.missing && html`<p class="notice">Incomplete: ${sentence(listing.missing)}</p>`,
    listing.warnings.map((warning) => html`<p class="notice">${sentence(warning)}</p>`),
    html`<div class="head">
      <p class="lead">${count(listing.count, 'file')} on the job's nodes.</p>
      <div class="actions">${mayChange ? refresh : null}${listing.count ? button(job) : null}</div>
    </div>`,
    table(columns, listing.rows),
  ]);
}
