// The pipeline editor: palette, graph and inspector, and the buttons that run and save a draft.
import { html } from './vendor/lit-html.js';
import { saveBlob } from './actions.js';
import { printable, redraw } from './connection.js';
import { draftKey } from './drafts.js';
import { fits, outputSource, setInput, slug } from './editor-document.js';
import { deleteStep, inspector, typeName } from './editor-inspector.js';
import { Palette } from './editor-palette.js';
import { Session } from './editor-session.js';
import { count, heading, link, sentence } from './format.js';
import { graphPoint, graphView } from './graph.js';
import { at, keepsNumbers } from './json-tree.js';
import { pageOf, route } from './route.js';
import { OLD_BROWSER, conflictText, onDrop } from './upload.js';

/**
 * @typedef {import('./editor-document.js').EditorStep} EditorStep
 * @typedef {import('./editor-document.js').Port} Port
 */

/** @type {Session | undefined} */
let session;
/** @type {Map<string, Session>} Closed sessions whose drafts did not fit into the storage. */
const unstored = new Map();
/** @type {Palette} */
let palette;
/** @type {string | undefined} The operation that the coordinator is working on. */
let busyWith;
/** @type {{step: EditorStep, output: Port, x: number, y: number} | undefined} */
let dragged;
let wantsInspectorFocus = false;

const isOpen = () => Boolean(session?.draft && document.querySelector('.editor'));

/** Returns where the port with this name is on its side of a step, as a part of the width. */
function portPosition(/** @type {Port[]} */ ports, /** @type {string} */ name) {
  const index = ports.findIndex((port) => port.name === name);
  return index < 0 ? 0.5 : (index + 1) / (ports.length + 1);
}

/**
 * Connects the dragged output to the port under the pointer. On the body of a step, it takes the
 * first input that fits, and prefers one that is not set.
 * @param {PointerEvent} event
 */
function connectAt({ clientX, clientY }) {
  const element = /** @type {HTMLElement} */ (document.elementFromPoint(clientX, clientY));
  const path = /** @type {HTMLElement} */ (element?.closest('.box'))?.dataset.path;
  const target = session.steps.find((step) => step.path === path);
  const { step, output } = dragged;
  if (!target || target.path === step.path) return;
  if (target.isNested || (target.frame && target.frame !== 'pipeline')) {
    session.say('The connections of a loop, a condition or a nested step cannot be changed.');
    return;
  }

  const fitting = target.inputs.filter((input) => fits(output, input));
  const input =
    target.inputs.find((one) => one.name === element.dataset.input) ??
    fitting.find((one) => !at(target.task, 'inputs', one.group, one.name)) ??
    fitting[0];
  session.select(target.path);
  if (!input) {
    session.say(
      `“${target.name}” has no input for ${output.name}, whose type is ${typeName(output)}.`,
    );
    return;
  }
  const source = outputSource(input, step.key, output.name);
  session.change((draft) => setInput(draft, target.path, input, source));
}

/**
 * @param {PointerEvent} down
 * @param {EditorStep} step
 * @param {Port} output
 */
function dragFrom(down, step, output) {
  const stop = new AbortController();
  const { signal } = stop;
  /** @param {PointerEvent} event */
  const follow = (event) => {
    dragged = { step, output, ...graphPoint(event) };
    redraw();
  };
  /** @param {PointerEvent} event */
  const finish = (event) => {
    if (event.type === 'pointerup') connectAt(event);
    stop.abort();
    dragged = undefined;
    redraw();
  };
  addEventListener('pointermove', follow, { signal });
  addEventListener('pointerup', finish, { signal });
  addEventListener('pointercancel', finish, { signal });
  follow(down);
}

/** The keyboard connects steps in the inspector, so ports are hidden from screen readers. */
function portsView(/** @type {EditorStep} */ step) {
  if (step.isNested) return null;
  /** @type {(ports: Port[], port: Port) => string} */
  const place = (ports, { name }) => `left: ${100 * portPosition(ports, name)}%`;
  /** @param {Port} port */
  const label = (port) =>
    printable(`${port.name.replace('pipelinechannel--', '')}: ${typeName(port)}`);
  /** @param {Port} port */
  const input = (port) => {
    const isTarget = dragged && dragged.step.path !== step.path && fits(dragged.output, port);
    const isSet = at(step.task, 'inputs', port.group, port.name);
    return html`<i
      class="port input ${port.group} ${isTarget ? 'target' : ''} ${isSet ? 'set' : ''}"
      aria-hidden="true"
      title=""
      data-input=${port.name}
      data-label=${label(port)}
      .style=${place(step.inputs, port)}
    ></i>`;
  };
  /** @param {Port} port */
  const output = (port) =>
    html`<i
      class="port output ${port.group}"
      aria-hidden="true"
      title=""
      data-output=${port.name}
      data-label=${label(port)}
      .style=${place(step.outputs, port)}
      @pointerdown=${(/** @type {PointerEvent} */ event) => dragFrom(event, step, port)}
    ></i>`;
  return [step.inputs.map(input), step.outputs.map(output)];
}

/** @param {EditorStep} step */
function describe(step) {
  const problem = session.problems.find((one) => one.step === step.path);
  const input = problem?.field.match(/^input:(.*)/)?.[1];
  /** @param {MouseEvent} event */
  const select = (event) => {
    // A click by keyboard has no count.
    wantsInspectorFocus = !event.detail;
    session.select(step.path);
  };
  return {
    look: problem ? (problem.severity === 'warning' ? 'Waiting' : 'Failed') : 'planned',
    text: problem ? `${printable(input ?? '')} ${problem.message}` : step.caption,
    select,
    ports: () => portsView(step),
  };
}

/**
 * @param {EditorStep} from
 * @param {EditorStep} to
 */
function wires(from, to) {
  const connections = to.connections.filter((one) => one.producer === from.key);
  if (!connections.length) return [{ start: 0.5, end: 0.5, look: 'order' }];
  if (to.isNested) return [{ start: 0.5, end: 0.5 }];
  return connections.map(({ output, input }) => ({
    start: portPosition(from.outputs, output),
    end: portPosition(to.inputs, input),
  }));
}

/**
 * Sends the draft, and shows its problems if it is refused.
 * @param {string} operation
 * @param {(result: any, isCurrent: boolean) => void} onResult `isCurrent` is false if the draft has
 *   been changed meanwhile.
 * @param {{base?: string}} [overrides]
 */
async function perform(operation, onResult, overrides) {
  if (busyWith) return;
  const sender = session;
  const { draft } = sender;
  busyWith = operation;
  redraw();
  try {
    const result = await sender.send(operation, overrides);
    const blocking = result.problems?.filter((one) => one.severity !== 'warning');
    if (!blocking) {
      if (sender === session) onResult(result, draft === sender.draft);
    } else {
      sender.report(result.problems);
      sender.select(undefined);
      const summary = blocking.length === 1 && !blocking[0].step && !blocking[0].field;
      const reason = summary ? blocking[0].message : `it has ${count(blocking.length, 'problem')}`;
      sender.say(`The pipeline was not ${operation === 'run' ? 'started' : 'saved'}: ${reason}.`);
    }
  } catch (error) {
    sender.say(`${error.message}. Your draft is unchanged.`);
  }
  busyWith = undefined;
  redraw();
}

function run() {
  perform('run', ({ run: started }, isCurrent) => {
    // The new run holds the changes to a run. Those to a pipeline are still unsaved.
    if (isCurrent && session.source.kind === 'PipelineRun') session.forget();
    location.hash = pageOf(started);
  });
}

/** @param {string} [base] The version after which to add one, if it is not that of the draft. */
function save(base = session.draft.base) {
  /** @type {(result: any, isCurrent: boolean) => void} */
  const onResult = ({ saved, conflict }, isCurrent) => {
    if (conflict) {
      const actions = [
        { label: 'Save as a newer version', act: () => save(conflict.version.uid) },
        { label: 'View that version', act: () => (location.hash = pageOf(conflict.pipeline)) },
      ];
      session.say(`${conflictText(conflict)} Your draft is kept.`, 'Waiting', actions);
    } else if (isCurrent) {
      session.forget();
      location.hash = pageOf(saved.pipeline);
    } else {
      session.change((draft) => ({ ...draft, base: saved.version.uid }));
      session.say(`Saved as ${saved.version.title}, without your last changes.`, 'Succeeded');
    }
  };
  perform('save', onResult, { base });
}

function download() {
  const name = slug(session.draft.name) || 'pipeline';
  perform('download', ({ text }) => saveBlob(text, `${name}.yaml`));
}

function status() {
  const { problems, checkState, steps } = session;
  if (!steps.length) return 'No steps yet';
  if (checkState !== 'checked') return checkState === 'checking' ? 'Checking…' : 'Not checked';
  const blocking = problems.filter((one) => one.severity !== 'warning').length;
  if (!problems.length) return html`<span class="phase Succeeded">Ready to run</span>`;
  const text = blocking ? count(blocking, 'problem') : count(problems.length, 'warning');
  return html`<button
    class="link phase ${blocking ? 'Failed' : 'Waiting'}"
    @click=${() => session.select(undefined)}
  >
    ${text}
  </button>`;
}

function toolbar() {
  const { past, future } = session;
  /** @type {(label: string, act: () => void, isDisabled: unknown) => unknown} */
  const button = (label, act, isDisabled) =>
    html`<button aria-disabled=${Boolean(isDisabled)} @click=${act}>${label}</button>`;
  return html`${button('Undo', () => session.undo(), !past.length)}
    ${button('Redo', () => session.redo(), !future.length)}
    ${button('Download', download, busyWith)}
    ${button(busyWith === 'save' ? 'Saving…' : 'Save', () => save(), busyWith)}
    <button class="primary" @click=${run}>${busyWith === 'run' ? 'Starting…' : 'Run'}</button>`;
}

function noticeView() {
  if (!session.notice) return null;
  const { text, look, actions } = session.notice;
  const dismiss = () => {
    session.notice = undefined;
    redraw();
  };
  return html`<div class="notice ${look}" role="alert">
    <span>${sentence(text)}</span>
    ${actions.map(({ label, act }) => html`<button @click=${act}>${label}</button>`)}
    ${session.draft ? html`<button class="remove" aria-label="Dismiss" @click=${dismiss}>×</button>` : null}
  </div>`;
}

/** Does what templates cannot, once they have been rendered. */
function afterDrawing() {
  for (const select of document.querySelectorAll('select')) {
    const { value } = select.dataset;
    if (value !== undefined && select.value !== value) select.value = value;
  }
  if (wantsInspectorFocus) {
    /** @type {HTMLElement} */ (document.querySelector('.inspector h2'))?.focus();
  }
  wantsInspectorFocus = false;
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  if (!isOpen()) return;
  const target = /** @type {HTMLElement} */ (event.target);
  const isInField = target.matches('input:not([type=checkbox]), textarea');
  const key = event.key.toLowerCase();
  const step = session.steps.find((one) => one.path === session.selected);
  if ((event.ctrlKey || event.metaKey) && ['z', 'y'].includes(key) && !isInField) {
    event.preventDefault();
    if (key === 'y' || event.shiftKey) session.redo();
    else session.undo();
  } else if (['delete', 'backspace'].includes(key) && target.closest('.graph')) {
    if (step && !step.isNested) deleteStep(session, step);
  } else if (key === 'escape' && target.closest('.inspector')) {
    /** @type {HTMLElement} */ (document.querySelector('.graph [aria-current=true]'))?.focus();
  }
}

function close() {
  session?.close();
  if (session?.hasUnstoredChanges) unstored.set(session.key, session);
  session = undefined;
}

addEventListener('keydown', onKey);
addEventListener('hashchange', close);
addEventListener('storage', ({ key }) => key === session?.key && session.followOtherTab());
document.addEventListener('visibilitychange', () => session?.store());
addEventListener('beforeunload', (event) => {
  session?.store();
  if (session?.hasUnstoredChanges || unstored.size) event.preventDefault();
});
onDrop(isOpen, (files) => palette.addFiles(files));

/** @param {{user: {name?: string, submitsTo?: string}}} view */
export function editor({ user }) {
  if (!keepsNumbers) return heading('Unsupported browser', OLD_BROWSER);
  const { kind, name, version, namespace = user.submitsTo } = route().options;
  if (!namespace)
    return heading('Access denied', 'Editing pipelines requires the editor role in a team.');

  const source = { namespace, ...(kind && { kind, name }), ...(version && { version }) };
  const key = draftKey(user, source);
  if (session?.key !== key) {
    close();
    session = unstored.get(key) ?? new Session(user, source);
    unstored.delete(key);
    palette = new Palette(session, () => (wantsInspectorFocus = true));
  }
  if (!session.draft) return [heading('Pipeline editor'), noticeView()];

  queueMicrotask(afterDrawing);
  const { draft, steps, selected } = session;
  const origin = kind
    ? html`From ${kind === 'Pipeline' ? 'the pipeline' : 'the run'}
      ${link({ kind, namespace, name })}`
    : `In ${namespace}`;
  const loose = dragged && {
    ...dragged,
    path: dragged.step.path,
    start: portPosition(dragged.step.outputs, dragged.output.name),
    end: 0,
  };
  const deselect = () => session.select(undefined);
  return html`${heading({ name: 'Pipeline editor', note: printable(draft.name) }, html`${origin} · <span class="check-state" role="status">${status()}</span>`, toolbar())}
    <div class="editor">
      ${palette.view()}
      <div class="board">
        ${graphView(steps, { selected, describe, wires, loose, deselect })}
        ${steps.length ? null : html`<p class="drop-zone">Add a step from the palette, or drop a Python script, a component or a compiled pipeline here.</p>`}
        ${noticeView()}
      </div>
      ${inspector(session)}
    </div>`;
}
