// The output artifacts of a step: their metadata, a view of their content, and their download.
import { html } from './vendor/lit-html.js';
import { classificationPlots } from './classification.js';
import { call, printable, redraw } from './connection.js';
import { downloadButton, isArchive, sizeOf } from './downloads.js';
import { facts, fileSize } from './format.js';
import { markdown } from './markdown.js';

const MAX_TEXT_BYTES = 128 * 1024;
/** Images and HTML can only be shown whole. */
const MAX_DOCUMENT_BYTES = 32 * 1024 * 1024;
/** SVG is shown as text, because it can hold scripts. */
const IMAGE_TYPES = {
  'image/png': /^\x89PNG/,
  'image/jpeg': /^\xff\xd8\xff/,
  'image/gif': /^GIF8/,
  'image/webp': /^RIFF[^]{4}WEBP/,
};

/** What is shown of each artifact, by its key. `null` stands for one that the user has hidden. */
const views = new Map();

function hide(key) {
  views.get(key)?.stop.abort();
  views.set(key, null);
}

addEventListener('hashchange', () => {
  for (const key of views.keys()) hide(key);
  views.clear();
});

const note = (text) => html`<p class="lead">${text}</p>`;

/** Reads until `chunks` hold at least `limit` bytes, and returns them as a blob. */
async function readUpTo(reader, chunks, limit) {
  for (let size = new Blob(chunks).size; size < limit;) {
    const { done, value } = await reader.read();
    if (done) break;
    chunks.push(value);
    size += value.length;
  }
  return new Blob(chunks);
}

/** The element is made once, because a frame that is drawn again would lose its document. */
function sandboxedFrame(text, title) {
  const frame = Object.assign(document.createElement('iframe'), { title });
  frame.sandbox = 'allow-scripts';
  frame.src = '/assets/frame.html';
  frame.addEventListener('load', () => frame.contentWindow.postMessage(text, '*'));
  return [
    frame,
    html`<small>It runs isolated from this page, and cannot load other files.</small>`,
  ];
}

async function content(answer, artifact, signal) {
  if (isArchive(answer)) return note('This is a directory. Download it as a tar archive.');
  const [size, reader, chunks] = [artifact.size ?? sizeOf(answer), answer.body.getReader(), []];
  if (!size) return note('This file is empty.');
  const start = (await readUpTo(reader, chunks, MAX_TEXT_BYTES)).slice(0, MAX_TEXT_BYTES);
  const magic = String.fromCharCode(...new Uint8Array(await start.slice(0, 12).arrayBuffer()));
  const type = Object.keys(IMAGE_TYPES).find((type) => IMAGE_TYPES[type].test(magic));
  if (type || artifact.type === 'HTML') {
    if (size > MAX_DOCUMENT_BYTES)
      return note(`This file is too large to preview (${fileSize(size)}). Download it instead.`);
    const whole = await readUpTo(reader, chunks, size);
    if (!type) return sandboxedFrame(await whole.text(), artifact.output);
    const url = URL.createObjectURL(new Blob([whole], { type }));
    signal.addEventListener('abort', () => URL.revokeObjectURL(url));
    return html`<img src=${url} alt=${artifact.output} />`;
  }
  const raw = await start.text();
  if (raw.includes('\0')) return note(`This is a binary file of ${fileSize(size)}.`);
  const text = printable(raw.replaceAll('\r', ''));
  return html`<div class="document" tabindex="0" role="group" aria-label=${artifact.output}>
      ${artifact.type === 'Markdown' ? markdown(text) : html`<pre>${text}</pre>`}
    </div>
    ${size > start.size ? html`<small>The first ${fileSize(start.size)} of ${fileSize(size)}.</small>` : null}`;
}

async function show(key, query, artifact, name = 'artifact') {
  const view = { content: note('Loading…'), stop: new AbortController() };
  const request = new AbortController();
  views.set(key, view);
  redraw();
  try {
    const signal = AbortSignal.any([view.stop.signal, request.signal]);
    const answer = await call(name, query, { signal });
    view.content = await content(answer, artifact, view.stop.signal);
  } catch (error) {
    view.content = html`<p class="phase Failed">${printable(error.message)}</p>`;
  }
  // The rest of a large file is not needed.
  request.abort();
  redraw();
}

/**
 * Shows a file of a volume, a model or a data set. It is loaded again when `key` changes.
 * @param {number} key
 * @param {Record<string, any>} query
 * @param {{output: string, size: number}} file
 */
export function filePreview(key, query, file) {
  if (!views.has(key)) show(key, query, file, 'file');
  return html`<div class="artifact">${views.get(key).content}</div>`;
}

function fileName({ uri, output, type }, answer) {
  const name = uri.split('/').findLast(Boolean) ?? output;
  if (isArchive(answer)) return `${name}.tar`;
  return name.includes('.') ? name : name + ({ HTML: '.html', Markdown: '.md' }[type] ?? '');
}

export const artifactName = ({ output, index }) => (index ? `${output}[${index}]` : output);

export function artifactItem(run, task, artifact, position) {
  const { kind, namespace, name } = run;
  const { output, index, type, uri, hasContent } = artifact;
  const query = { kind, namespace, name, task: task.path, output, index };
  const key = JSON.stringify([query, uri]);
  // A browser has few connections, so only the first reports open by themselves.
  if (hasContent && type === 'Markdown' && position < 4 && !views.has(key))
    show(key, query, artifact);
  const view = views.get(key);
  const toggle = () => (view ? (hide(key), redraw()) : show(key, query, artifact));
  const download = {
    call: 'artifact',
    query,
    title: output,
    fileName: (answer) => fileName(artifact, answer),
  };
  const buttons = html`<button aria-expanded=${Boolean(view)} @click=${toggle}>
      ${view ? 'Hide' : 'View'}</button
    >${downloadButton(download)}`;
  return html`<li class="artifact">
    <div class="head">
      <div>
        <b>${artifactName(artifact)}</b> <small>${type}</small>
        ${hasContent || !/Metrics$/.test(type) ? html`<small class="detail">${uri}</small>` : null}
      </div>
      <div class="actions">${hasContent ? buttons : null}</div>
    </div>
    ${facts(artifact.metadata, type === 'Metrics' ? 'facts' : 'pairs')}
    ${classificationPlots([{ name: output, metadata: artifact.plots }])} ${view?.content}
  </li>`;
}
