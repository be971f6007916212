// Saves the response of a call as a file, and shows how much of it has arrived.
import { html } from './vendor/lit-html.js';
import { saveBlob, showError } from './actions.js';
import { call, redraw } from './connection.js';
import { fileSize } from './format.js';

/**
 * @typedef {object} Download
 * @property {string} call The name of the call.
 * @property {Record<string, any>} query
 * @property {string} title What an error calls it.
 * @property {(answer: Response) => string} fileName
 * @property {() => unknown} [onSaved]
 */

/**
 * The progress of each download, by its key.
 * @type {Map<string, string>}
 */
const progress = new Map();

/** @param {Response} answer */
export const isArchive = (answer) => answer.headers.get('content-type') === 'application/x-tar';

/** @param {Response} answer */
export const sizeOf = (answer) => Number(answer.headers.get('content-length'));

/**
 * Browsers return each byte of a header as one character.
 * @param {Response} answer
 */
function warningOf(answer) {
  const header = answer.headers.get('muster-warning') ?? '';
  return new TextDecoder().decode(Uint8Array.from(header, (byte) => byte.charCodeAt(0)));
}

/**
 * @param {string} key
 * @param {Download} download
 */
async function save(key, download) {
  if (progress.has(key)) return;
  progress.set(key, 'Downloading…');
  redraw();
  try {
    const answer = await call(download.call, download.query);
    const total = sizeOf(answer) ? ` of ${fileSize(sizeOf(answer))}` : '';
    let received = 0;
    const counter = new TransformStream({
      transform(chunk, output) {
        received += chunk.length;
        progress.set(key, `${fileSize(received)}${total}`);
        redraw();
        output.enqueue(chunk);
      },
    });
    const content = await new Response(answer.body?.pipeThrough(counter)).blob();
    saveBlob(content, download.fileName(answer));
    download.onSaved?.();
    const message = warningOf(answer);
    if (message) showError(`"${download.title}" has files that are not outputs`, { message });
  } catch (error) {
    const isRefusal = error instanceof Error && 'status' in error;
    const broken = new Error('The download was interrupted. Is its storage reachable?');
    showError(`Cannot download "${download.title}"`, isRefusal ? error : broken);
  }
  progress.delete(key);
  redraw();
}

/** @param {Download} download */
export function downloadButton(download, label = 'Download') {
  const key = JSON.stringify([download.call, download.query]);
  return html`<button @click=${() => save(key, download)}>${progress.get(key) ?? label}</button>`;
}
