// Takes files that the user drops or chooses, and uploads compiled pipelines.
import { html } from './vendor/lit-html.js';
import { call, printable, redraw } from './connection.js';
import { age, sentence } from './format.js';
import { keepsNumbers, parseExactly } from './json-tree.js';
import { pageOf } from './route.js';

export const OLD_BROWSER =
  'This browser cannot keep the numbers in a pipeline exact. Update it, or use the command line.';
/** The coordinator accepts no larger request. */
const MAX_FILE_BYTES = 3 * 1024 * 1024;

/** @type {{text: string, look: string, proceed?: () => void} | undefined} */
let notice;

addEventListener('hashchange', () => (notice = undefined));

/**
 * Calls an operation of the pipeline editor.
 * @param {string} operation
 * @param {string} namespace
 * @param {BodyInit} body
 */
export async function post(operation, namespace, body) {
  const answer = await call('editor', { operation, namespace }, { method: 'POST', body });
  return parseExactly(await answer.text());
}

/**
 * Takes the files that are dropped anywhere on the page while `isActive` returns true.
 * @param {() => boolean} isActive
 * @param {(files: File[]) => void} receive
 */
export function onDrop(isActive, receive) {
  /** @param {DragEvent} event */
  const listener = (event) => {
    if (!isActive() || !event.dataTransfer.types.includes('Files')) return;
    event.preventDefault();
    if (event.type === 'drop') receive([...event.dataTransfer.files]);
  };
  addEventListener('dragover', listener);
  addEventListener('drop', listener);
}

/**
 * Opens the browser's dialog for files.
 * @param {string} accept
 * @param {(files: File[]) => void} receive
 * @param {{multiple?: boolean, webkitdirectory?: boolean}} [options] By default, it takes one file.
 */
export function chooseFiles(accept, receive, options) {
  document.querySelector('#file-chooser')?.remove();
  const input = document.createElement('input');
  Object.assign(input, { id: 'file-chooser', type: 'file', accept, hidden: true, ...options });
  input.addEventListener('change', () => input.files.length && receive([...input.files]));
  document.head.append(input);
  input.click();
}

/**
 * Has the coordinator read a compiled pipeline or a component.
 * @param {File} file
 * @param {string} namespace
 * @returns {Promise<{draft: any, components: any[]}>}
 */
export async function readPackage(file, namespace) {
  if (!keepsNumbers) throw new Error(OLD_BROWSER);
  if (file.name.endsWith('.ipynb')) {
    throw new Error(
      `"${file.name}" is a notebook. Convert it with \`jupyter nbconvert --to script\`, and add the script in the editor.`,
    );
  }
  if (file.size > MAX_FILE_BYTES) throw new Error(`"${file.name}" is larger than 3 MB.`);
  if (file.name.endsWith('.py')) {
    throw new Error(
      `Python is compiled on your machine. Run \`muster pipeline upload ${file.name}\`.`,
    );
  }
  const result = await post('read', namespace, await file.arrayBuffer());
  if (result.problems) throw new Error(`${file.name}: ${result.problems[0].message}.`);
  return result;
}

/** @param {{pipeline: {name: string}, version: any}} conflict */
export const conflictText = ({ pipeline, version }) =>
  `Pipeline "${pipeline.name}" already has the version ${version.title || version.name}, saved ` +
  `${age(version.created)} ago${version.user ? ` by ${version.user}` : ''}.`;

/**
 * @param {any} draft
 * @param {string} namespace
 */
async function save(draft, namespace) {
  const { saved, conflict, problems } = await post('save', namespace, JSON.stringify(draft));
  if (saved) {
    location.hash = pageOf(saved.pipeline);
  } else if (conflict) {
    const proceed = () => report(save({ ...draft, base: conflict.version.uid }, namespace));
    notice = { text: conflictText(conflict), look: 'Waiting', proceed };
  } else {
    const errors = problems.filter((one) => one.severity === 'error');
    const texts = errors.map(({ step, field, message }) =>
      [step, field, message].filter(Boolean).join(' '),
    );
    throw new Error(`The pipeline was not uploaded: ${texts.join('; ')}.`);
  }
  return Boolean(saved);
}

/** @param {Promise<boolean>} work */
async function report(work) {
  notice = { text: 'Uploading…', look: 'Running' };
  redraw();
  try {
    return await work;
  } catch (error) {
    notice = { text: error.message, look: 'Failed' };
    return false;
  } finally {
    redraw();
  }
}

/**
 * Uploads a pipeline and opens its page. It asks before it adds a version to an existing one.
 * @param {File[]} files
 * @param {string} namespace
 * @returns {Promise<boolean>} Whether it was uploaded.
 */
export function upload(files, namespace) {
  const work = async () => {
    if (files.length !== 1) throw new Error('Upload one file at a time.');
    return save((await readPackage(files[0], namespace)).draft, namespace);
  };
  return report(work());
}

/** Shows how the last upload went. */
export function uploadNotice() {
  if (!notice) return null;
  const { text, look, proceed } = notice;
  return html`<p class="notice ${look}" role="alert">
    ${sentence(printable(text))}
    ${proceed && html`<button @click=${proceed}>Add a newer version</button>`}
  </p>`;
}
