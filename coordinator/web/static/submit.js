// The submit page, which checks whether and when a manifest would run.
import { html } from './vendor/lit-html.js';
import { call, printable, redraw } from './connection.js';
import { count, heading, sentence } from './format.js';
import { pageOf, route } from './route.js';
import { upload, uploadNotice } from './upload.js';

const LARGEST = 3 * 1024 * 1024;
const PAUSE_MS = 400;

/** The draft is kept while the user visits other pages. */
const draft = {
  text: '',
  namespace: undefined,
  source: undefined,
  result: undefined,
  isSending: false,
};
let timer;
let latest;

function fail({ message }) {
  draft.result = { problems: [{ message }] };
  redraw();
}

function edit(changes) {
  Object.assign(draft, changes);
  clearTimeout(timer);
  latest = undefined;
  if (draft.text.trim()) timer = setTimeout(() => send(true), PAUSE_MS);
  else draft.result = undefined;
  redraw();
}

async function send(dryRun) {
  clearTimeout(timer);
  const request = call(
    'submit',
    { namespace: draft.namespace, dryRun },
    { method: 'POST', body: draft.text },
  );
  latest = request;
  try {
    const result = await (await request).json();
    if (latest === request) draft.result = result;
    if (!dryRun && result.objects) {
      const first = result.objects.find((object) => object.hasPage);
      edit({ text: '' });
      location.hash = first ? pageOf(first) : '#/';
    } else if (!dryRun && result.isPipeline) {
      const file = new File([draft.text], 'The text');
      if (await upload([file], draft.namespace)) edit({ text: '' });
    }
  } catch (error) {
    if (latest === request) fail(error);
  }
  redraw();
}

async function create() {
  if (draft.isSending) return;
  draft.isSending = true;
  await send(false);
  draft.isSending = false;
}

function load(event) {
  const [file] = (event.dataTransfer ?? event.target).files;
  if (!file) return;
  event.preventDefault();
  if (file.size > LARGEST)
    fail({ message: `"${file.name}" is larger than 3 MB. Is it a manifest?` });
  else file.text().then((text) => edit({ text: text.replaceAll('\r\n', '\n') }), fail);
}

/**
 * Returns the line index of a field such as `spec.containers[0].name`, or of its nearest parent.
 */
function lineOf(lines, { line, field }) {
  const depth = (text) => text.search(/[^\s-]/);
  const isBlank = (text) => /^\s*(#|$)/.test(text);
  let found = line - 1;
  let next = found;
  let parentDepth = -1;
  for (const part of field.match(/[^.[\]]+/g) ?? []) {
    const block = [];
    for (let at = next; at < lines.length; at++) {
      if (isBlank(lines[at])) continue;
      if (depth(lines[at]) > parentDepth) block.push(at);
      else if (at !== line - 1) break;
    }
    const first = block.find((at) => /\w/.test(lines[at]));
    const children = block.filter((at) => first >= 0 && depth(lines[at]) === depth(lines[first]));
    const isIndex = /^\d+$/.test(part);
    const at = isIndex
      ? children.filter((at) => /^\s*-/.test(lines[at]))[part]
      : children.find((at) => lines[at].match(/([^\s"':]+)["']?:/)?.[1] === part);
    if (at === undefined) break;
    found = at;
    next = isIndex ? at : at + 1;
    if (!isIndex) parentDepth = depth(lines[at]);
  }
  return found;
}

function select(lines, index) {
  const editor = document.querySelector('textarea');
  const start = lines.slice(0, index).reduce((sum, line) => sum + line.length + 1, 0);
  editor.focus();
  editor.setSelectionRange(start, start + (lines[index]?.length ?? 0));
  editor.scrollTop = (editor.scrollHeight * index) / lines.length - editor.clientHeight / 2;
}

function problemItem(lines, problem) {
  const index = problem.line ? lineOf(lines, problem) : -1;
  const place = html`<button @click=${() => select(lines, index)}>Line ${index + 1}</button>
    <code>${printable(lines[index]?.trim().slice(0, 80) ?? '')}</code>`;
  return html`<li class="warns">
    <div>
      ${index < 0 ? null : place}
      <p>${sentence(printable(problem.message))}</p>
    </div>
  </li>`;
}

const outlook = ({ name, starts, waits }) =>
  `"${name}" would ${starts ? 'start now' : waits ? 'be queued' : 'be created'}`;

function objectItem(object) {
  const notes = [object.waits, ...object.warnings].filter(Boolean).map(printable);
  return html`<li>
    <div>
      <b>${object.kind} ${outlook(object)}</b>${notes.map((note) => html`<p>${sentence(note)}</p>`)}
    </div>
  </li>`;
}

function verdict({ problems, objects, isPipeline }) {
  if (isPipeline) return 'this pipeline would be uploaded';
  if (problems) return count(problems.length, 'problem');
  return objects && outlook(objects.find((one) => one.hasPage) ?? objects[0]);
}

addEventListener('hashchange', () => (draft.source = undefined));

export function submit({ user }) {
  const { options } = route();
  draft.namespace ??= user.submitsTo ?? 'default';
  if (options.name && draft.source !== location.hash) {
    edit({ source: location.hash, text: '', namespace: options.namespace });
    call('manifest', options)
      .then((answer) => answer.json())
      .then(edit, fail);
  }
  const result = draft.result ?? {};
  const lines = draft.text.split('\n');
  const typed = (field) => (event) => edit({ [field]: event.target.value });
  return html`${heading({ name: 'Submit a manifest', note: verdict(result) }, 'Paste or drop a manifest. It is validated as you type. Nothing is created until you submit.')}
    ${uploadNotice()}
    <div class="columns">
      <div>
        <textarea
          aria-label="Manifest in YAML or JSON"
          spellcheck="false"
          wrap="off"
          .value=${draft.text}
          @input=${typed('text')}
          @drop=${load}
        ></textarea>
        <p class="actions">
          <button class="primary" @click=${create}>Submit</button>
          <label
            >to namespace <input size="12" .value=${draft.namespace} @input=${typed('namespace')}
          /></label>
          <input type="file" aria-label="Open a manifest" @change=${load} />
        </p>
      </div>
      <ul class="events" aria-live="polite">
        ${result.problems?.slice(0, 100).map((one) => problemItem(lines, one))}${result.objects?.slice(0, 100).map(objectItem)}
      </ul>
    </div>`;
}
