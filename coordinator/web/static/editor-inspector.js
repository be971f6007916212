// The editor's panel for the selected step, or for the pipeline if none is selected.
import { html } from './vendor/lit-html.js';
import { printable, redraw } from './connection.js';
import * as edits from './editor-document.js';
import { LIST_SETTINGS } from './editor-environment.js';
import { commandOf, filesOf, readFiles, readScript, withFiles } from './editor-files.js';
import * as programs from './editor-programs.js';
import { sentence } from './format.js';
import { at, parseExactly, textOf, withValue } from './json-tree.js';
import { chooseFiles } from './upload.js';

/**
 * @typedef {import('./editor-session.js').Session} Session
 * @typedef {import('./editor-session.js').Problem} Problem
 * @typedef {import('./editor-document.js').Draft} Draft
 * @typedef {import('./editor-document.js').EditorStep} EditorStep
 * @typedef {import('./editor-document.js').Port} Port
 * @typedef {import('./editor-programs.js').Setting} Setting
 * @typedef {import('./editor-programs.js').Side} Side
 * @typedef {import('./editor-files.js').StepFile} StepFile
 * @typedef {Event & {target: any}} FieldEvent
 *
 * @typedef {object} TextField
 * @property {string} id
 * @property {string} label
 * @property {unknown} value
 * @property {(draft: Draft, text: string) => Draft} write
 * @property {string} [placeholder]
 * @property {RegExp} [pattern]
 * @property {string} [advice]
 * @property {boolean} [isLong]
 */

const ALL_TYPES = { ...programs.FILE_TYPES, ...programs.VALUE_TYPES };
const MAX_EAGER_OPTIONS = 30;
const FIELD_IDS = new Set(['after', ...programs.SETTINGS.map((setting) => setting.id)]);

/**
 * The text of the focused field as it was typed. The draft holds it in its normal form.
 * @type {{id: string, draft: Draft, text: string} | undefined}
 */
let typing;
/** @type {string | undefined} The name of the list that was used last. */
let expanded;

/** @param {Port} port */
export const typeName = ({ type, definition }) =>
  (at(ALL_TYPES, type) ?? type) + (definition.isArtifactList ? ' list' : '');

/**
 * Text that is no JSON stays text, for which the coordinator reports the wrong type.
 * @param {string} text
 * @param {string} type
 */
function valueOf(text, type) {
  try {
    return type === 'STRING' ? text : parseExactly(text);
  } catch {
    return text;
  }
}

/** @param {Problem} problem */
const problemText = ({ severity, message }) =>
  html`<small class="problem ${severity}" role="alert">${sentence(message)}</small>`;

/**
 * @param {Session} session
 * @param {string} field
 */
const problemsAt = ({ problems, selected }, field) =>
  problems
    .filter((one) => one.field === field && (one.step ?? undefined) === selected)
    .map(problemText);

/**
 * @param {Session} session
 * @param {TextField} field
 */
function textField(
  session,
  { id, label, value, write, placeholder = '', pattern, advice, isLong },
) {
  const fullId = `${session.selected} ${id}`;
  const isTyped = typing?.id === fullId && typing.draft === session.draft;
  const text = isTyped ? typing.text : textOf(value);
  /** @param {string} entered */
  const isValid = (entered) => !pattern || pattern.test(entered.trim());
  /** @param {FieldEvent} event */
  const type = ({ target }) => {
    if (isValid(target.value)) session.change((draft) => write(draft, target.value), fullId);
    typing = { id: fullId, draft: session.draft, text: target.value };
    redraw();
  };
  const leave = () => {
    typing = undefined;
    redraw();
  };
  const control =
    (isLong ?? textOf(value).includes('\n'))
      ? html`<textarea
          name=${id}
          aria-label=${label}
          spellcheck="false"
          .value=${text}
          @input=${type}
          @blur=${leave}
        ></textarea>`
      : html`<input
          name=${id}
          aria-label=${label}
          autocomplete="off"
          placeholder=${placeholder}
          .value=${text}
          @input=${type}
          @blur=${leave}
        />`;
  const isRefused = isTyped && !isValid(text);
  return html`${control}${isRefused ? html`<small class="problem error" role="alert">${advice}</small>` : null}`;
}

/**
 * A long list has only its chosen option until it is used, because options are slow to create.
 * @param {string} name
 * @param {string} value
 * @param {string[][]} options
 */
const shownOptions = (name, value, options) =>
  options.length <= MAX_EAGER_OPTIONS || expanded === name
    ? options
    : options.filter((entry) => entry[0] === value);

/**
 * Draws at once, because the browser opens the list before the next frame.
 * @param {FieldEvent} event
 */
function expand({ target }) {
  expanded = target.name;
  dispatchEvent(new Event('draw'));
}

/**
 * The page sets the chosen option from `data-value` after each redraw.
 * @param {{name: string, label: string, value: string, options: string[][]}} field Each option is
 *   its value and its text.
 * @param {(value: string) => void} choose
 */
const selectField = ({ name, label, value, options }, choose) =>
  html`<select
    name=${name}
    aria-label=${label}
    data-value=${value}
    @focus=${expand}
    @pointerdown=${expand}
    @change=${(/** @type {FieldEvent} */ event) => choose(event.target.value)}
  >
    ${shownOptions(name, value, options).map(option)}
  </select>`;

/** @param {string[]} entry */
const option = ([value, text]) => html`<option value=${value}>${text}</option>`;

/** @type {(label: string, act: () => void) => unknown} */
const removeButton = (label, act) =>
  html`<button class="remove" aria-label=${label} title=${label} @click=${act}>×</button>`;

/**
 * A form that adds something with a name and a type.
 * @param {{noun: string, types: object, pattern: string}} form
 * @param {(name: string, type: string) => boolean} add
 */
function addForm({ noun, types, pattern }, add) {
  /** @param {FieldEvent} event */
  const submit = (event) => {
    event.preventDefault();
    const [name, type] = event.target.elements;
    if (add(name.value, type.value)) name.value = '';
  };
  return html`<form class="add" @submit=${submit}>
    <input
      name="new-${noun}"
      aria-label="Name of a new ${noun}"
      placeholder="New ${noun}"
      autocomplete="off"
      required
      pattern=${pattern}
      title="Letters, digits and underscores"
    />
    <select aria-label="Type of the new ${noun}">
      ${Object.entries(types).map(option)}
    </select>
    <button>Add</button>
  </form>`;
}

/**
 * Returns the sources that an input can have, by the values of their options.
 * @param {Session} session
 * @param {EditorStep} step
 * @param {Port} input
 * @returns {Map<string, {text: string, source?: any}>}
 */
function sourcesOf(session, step, input) {
  const { defaultValue, isOptional } = input.definition;
  const unset =
    defaultValue == null
      ? isOptional
        ? 'Not set'
        : 'Select…'
      : `Default: ${textOf(defaultValue)}`;
  /** @type {Map<string, {text: string, source?: any}>} */
  const sources = new Map([['', { text: printable(unset).slice(0, 60) }]]);
  if (input.group === 'parameters') {
    const constant = defaultValue ?? { BOOLEAN: false, LIST: [], STRUCT: {} }[input.type] ?? '';
    sources.set('constant', { text: 'Constant', source: { runtimeValue: { constant } } });
  }
  if (step.isNested) return sources;

  for (const other of session.steps.filter((one) => !one.isNested && one !== step)) {
    for (const { name } of other.outputs.filter((output) => edits.fits(output, input))) {
      const source = edits.outputSource(input, other.key, name);
      sources.set(`output ${other.key}/${name}`, { text: outputName(other.name, name), source });
    }
  }
  if (input.group === 'artifacts') return sources;

  for (const parameter of edits.portsOf(session.draft.pipeline.root, 'inputDefinitions')) {
    if (!edits.fits(parameter, input)) continue;
    const source = { componentInputParameter: parameter.name };
    sources.set(`parameter ${parameter.name}`, { text: `Parameter ${parameter.name}`, source });
  }
  return sources.set('new', { text: 'New pipeline parameter' });
}

/** @type {(step: string, output: string) => string} */
const outputName = (step, output) =>
  printable(`${step} → ${output.replace('pipelinechannel--', '')}`);

/**
 * Returns the value and the text of the option for the source that an input has.
 * @param {EditorStep} step
 * @param {Port} input
 */
function currentSource(step, input) {
  const source = at(step.task, 'inputs', input.group, input.name);
  const connection = step.connections.find((one) => one.input === input.name);
  const outer = source?.componentInputParameter ?? source?.componentInputArtifact;
  const constant =
    source?.runtimeValue?.constant ?? Object.values(source?.runtimeValue?.constantValue ?? {})[0];
  if (connection) {
    const { producer, output = 'final status' } = connection;
    return { value: `output ${producer}/${output}`, text: outputName(producer, output) };
  }
  if (outer) {
    const name = printable(outer.replace('pipelinechannel--', ''));
    return { value: `parameter ${outer}`, text: step.isNested ? name : `Parameter ${name}` };
  }
  return { value: source ? 'constant' : '', text: '', constant };
}

/**
 * @param {Session} session
 * @param {EditorStep} step
 * @param {Port} input
 */
function sourceFields(session, step, input) {
  const id = `input:${input.name}`;
  const current = currentSource(step, input);
  if (step.isNested && current.text) return html`<p class="fixed">${current.text}</p>`;

  const sources = sourcesOf(session, step, input);
  if (!sources.has(current.value)) sources.set(current.value, { text: current.text });
  /** @type {(draft: Draft, value: string) => Draft} */
  const connect = (draft, value) => {
    if (value !== 'new') return edits.setInput(draft, step.path, input, sources.get(value).source);
    const defaultValue = current.constant ?? input.definition.defaultValue;
    const optional = defaultValue == null ? {} : { defaultValue, isOptional: true };
    const definition = { parameterType: input.type || 'STRING', ...optional };
    const added = edits.addParameter(draft, input.name.replace(/\W/g, '_'), definition);
    return edits.setInput(added.draft, step.path, input, { componentInputParameter: added.name });
  };
  /** @type {(draft: Draft, text: string) => Draft} */
  const write = (draft, text) =>
    edits.setInput(draft, step.path, input, {
      runtimeValue: { constant: valueOf(text, input.type) },
    });

  const options = [...sources].map(([value, { text }]) => [value, text]);
  const choice = { name: id, label: `Source of ${input.name}`, value: current.value, options };
  const constant = {
    id: `value:${input.name}`,
    label: `Value of ${input.name}`,
    value: current.constant,
    write,
  };
  return html`${selectField(choice, (value) => session.change((draft) => connect(draft, value)))}
  ${current.value === 'constant' ? textField(session, constant) : null}`;
}

/**
 * Lists the inputs or the outputs of a step. Those of a built-in step can be declared.
 * @param {Session} session
 * @param {EditorStep} step
 * @param {Side} side
 * @param {string | undefined} builtIn
 */
function portSection(session, step, side, builtIn) {
  const isInput = side === 'inputDefinitions';
  const noun = isInput ? 'input' : 'output';
  const ports = isInput ? step.inputs : step.outputs;
  const mayDeclare = builtIn && !step.isNested;
  if (!ports.length && !mayDeclare) return null;

  /** @type {(name: string, type?: string) => boolean} */
  const declare = (name, type) =>
    session.change((draft) => programs.declarePort(draft, step.path, { side, name, type }));
  /** @type {(name: string, type: string) => boolean} */
  const add = (name, type) => {
    if (![...step.inputs, ...step.outputs].some((port) => port.name === name)) {
      return declare(name, type);
    }
    session.say(`This step already has an input or an output named "${name}".`);
    return false;
  };
  /** @param {Port} port */
  const declaration = ({ name, type }) => {
    const options = Object.entries(ALL_TYPES);
    const field = { name: `type:${name}`, label: `Type of ${name}`, value: type, options };
    return html`${selectField(field, (chosen) => declare(name, chosen))}
    ${removeButton(`Remove the ${noun} ${name}`, () => declare(name))}`;
  };
  const prefix = { script: '--', command: '$' }[builtIn] ?? '';
  /** @param {Port} port */
  const row = (port) =>
    html`<li>
      <div class="port-name" title=${port.definition.description ?? ''}>
        <code>${prefix}${printable(port.name.replace('pipelinechannel--', ''))}</code>
        ${mayDeclare ? declaration(port) : html`<small>${typeName(port)}</small>`}
      </div>
      ${isInput ? [sourceFields(session, step, port), problemsAt(session, `input:${port.name}`)] : null}
    </li>`;

  const pattern = builtIn === 'script' ? '[A-Za-z][\\w\\-]*' : '[A-Za-z]\\w*';
  return html`<h3>${isInput ? 'Inputs' : 'Outputs'}</h3>
    ${mayDeclare && !isInput ? html`<small class="detail">Each is passed as a path to write to.</small>` : null}
    <ul>
      ${ports.map(row)}
    </ul>
    ${mayDeclare ? addForm({ noun, types: ALL_TYPES, pattern }, add) : null}`;
}

/**
 * @param {Session} session
 * @param {EditorStep} step
 */
function orderSection(session, step) {
  const others = session.steps.filter((one) => !one.isNested && one !== step);
  if (step.isNested || !others.length) return problemsAt(session, 'after');

  /** @param {string[]} keys */
  const setOrder = (keys) => session.change((draft) => edits.setOrder(draft, step.path, keys));
  /** @param {string} key */
  const item = (key) => {
    const name = others.find((one) => one.key === key)?.name ?? key;
    const remove = () => setOrder(step.after.filter((one) => one !== key));
    const isNeeded = step.connections.some((one) => one.producer === key);
    return html`<li class="port-name">
      <span>${name}</span>
      ${isNeeded ? html`<small>for an input</small>` : removeButton(`Do not wait for ${name}`, remove)}
    </li>`;
  };
  /** @param {FieldEvent} event */
  const submit = (event) => {
    event.preventDefault();
    setOrder([...step.after, event.target.elements[0].value]);
    event.target.reset();
  };
  const candidates = others.filter((one) => !step.after.includes(one.key));
  return html`<h3>Runs after</h3>
    <ul>
      ${step.after.map(item)}
    </ul>
    ${problemsAt(session, 'after')}
    <form class="add" @submit=${submit}>
      <select
        name="after"
        aria-label="Another step to wait for"
        required
        @focus=${expand}
        @pointerdown=${expand}
      >
        <option value="">Select a step…</option>
        ${shownOptions(
          'after',
          '',
          candidates.map((one) => [one.key, one.name]),
        ).map(option)}
      </select>
      <button>Add</button>
    </form>`;
}

/**
 * Changes a part of a step that no other step shares.
 * @param {Draft} original
 * @param {string} path
 * @param {(draft: Draft, places: ReturnType<typeof edits.placesOf>) => Draft} change
 */
function changeStep(original, path, change) {
  const draft = edits.unshare(original, path);
  return change(draft, edits.placesOf(draft, path));
}

/**
 * @param {Session} session
 * @param {Setting} setting
 */
function settingField(session, setting) {
  const path = session.selected;
  const isLong = setting === programs.COMMAND_TEXT;
  const value = setting.read(session.draft, edits.placesOf(session.draft, path));
  /** @type {(draft: Draft, text: string) => Draft} */
  const write = (original, text) =>
    changeStep(original, path, (draft, places) =>
      setting.write(draft, places, isLong ? text : text.trim()),
    );
  return html`<label class="setting" data-setting=${setting.id}>
    <small>${setting.label}</small>
    ${textField(session, { ...setting, value, write, isLong })} ${problemsAt(session, setting.id)}
  </label>`;
}

/**
 * @param {Session} session
 * @param {EditorStep} step
 */
function settingsSection(session, { path, task }) {
  const { enableCache = false, cacheKey } = task.cachingOptions ?? {};
  /** @param {FieldEvent} event */
  const setCaching = ({ target }) =>
    session.change((original) =>
      changeStep(original, path, (draft, places) =>
        withValue(draft, [...places.task, 'cachingOptions', 'enableCache'], target.checked),
      ),
    );
  const warning = 'While it has this key, the step is taken from the cache even if you change it.';
  return html`<h3>Settings</h3>
    <div class="settings-grid">${programs.SETTINGS.map((one) => settingField(session, one))}</div>
    <label class="check">
      <input type="checkbox" name="caching" .checked=${enableCache} @change=${setCaching} />
      Enable caching
    </label>
    ${cacheKey && enableCache ? html`${settingField(session, programs.CACHE_KEY)}<small class="problem warning">${warning}</small>` : null}`;
}

/**
 * @param {Draft} original
 * @param {string} path
 * @param {(files: StepFile[]) => StepFile[]} change
 */
function changeFiles(original, path, change) {
  return changeStep(original, path, (draft, places) => {
    const place = [...places.executor, 'container', 'command'];
    return withValue(draft, place, commandOf(change(filesOf(at(draft, ...place)))));
  });
}

/**
 * @param {Session} session
 * @param {string} path
 * @param {string[]} command
 */
function fileSection(session, path, command) {
  /** @param {(files: StepFile[]) => StepFile[]} edit */
  const change = (edit) => session.change((draft) => changeFiles(draft, path, edit));
  /** @param {Error} error */
  const refuse = (error) => session.say(error.message);
  /** @param {File[]} selected */
  const add = (selected) =>
    readFiles(selected).then((added) => change((files) => withFiles(files, added)), refuse);
  /** @param {StepFile} script */
  const setScript = (script) =>
    change(([, ...others]) => [script, ...others.filter((one) => one.path !== script.path)]);
  const replace = () => chooseFiles('.py', ([file]) => readScript(file).then(setScript, refuse));

  /** @type {(file: StepFile, index: number) => unknown} */
  const row = (file, index) => {
    const name = printable(file.path);
    /** @type {(draft: Draft, text: string) => Draft} */
    const write = (draft, text) =>
      changeFiles(draft, path, (files) => withFiles(files, [{ ...file, text }]));
    const field = { id: `file:${file.path}`, label: `Content of ${name}`, value: file.text, write };
    const remove = () => change((files) => files.toSpliced(index, 1));
    return html`<li class="file">
      <details>
        <summary><code>${name}</code></summary>
        ${textField(session, { ...field, isLong: true })}
      </details>
      ${index ? removeButton(`Remove ${name}`, remove) : html`<button class="link" @click=${replace}>Replace…</button>`}
    </li>`;
  };
  return html`<h3>Files</h3>
    <ul>
      ${filesOf(command).map(row)}
    </ul>
    <div class="add">
      <button @click=${() => chooseFiles('', add, { multiple: true })}>Add files…</button>
      <button @click=${() => chooseFiles('', add, { webkitdirectory: true })}>
        Add directory…
      </button>
    </div>`;
}

/**
 * @param {Session} session
 * @param {string} path
 * @param {import('./editor-environment.js').ListSetting} setting
 */
function listSection(session, path, { id, title, hint, fields, items, add }) {
  /** @param {Parameters<typeof changeStep>[2]} edit */
  const change = (edit) => session.change((draft) => changeStep(draft, path, edit));
  /** @type {(item: import('./editor-environment.js').Item, index: number) => unknown} */
  const row = ({ name, value }, index) => {
    const remove = () => change((draft, places) => items(draft, places)[index].remove());
    return html`<li class="port-name">
      <span
        ><code>${printable(textOf(name))}</code> <small>${printable(textOf(value))}</small></span
      >
      ${removeButton(`Remove ${name}`, remove)}
    </li>`;
  };
  /** @param {(typeof fields)[number]} field */
  const input = ({ label, pattern, advice }) =>
    html`<input
      aria-label="${title}: ${label}"
      placeholder=${label}
      autocomplete="off"
      ?required=${pattern}
      pattern=${pattern ?? '.*'}
      title=${advice ?? ''}
    />`;
  /** @param {FieldEvent} event */
  const submit = (event) => {
    event.preventDefault();
    const values = fields.map((_, index) => event.target.elements[index].value);
    if (change((draft, places) => add(draft, places, values))) event.target.reset();
  };

  return html`<h3>${title}</h3>
    <small class="detail">${hint}</small>
    <ul>
      ${items(session.draft, edits.placesOf(session.draft, path)).map(row)}
    </ul>
    <form class="add" name=${id} @submit=${submit}>${fields.map(input)}<button>Add</button></form>`;
}

/**
 * @param {Session} session
 * @param {EditorStep} step
 */
export function deleteStep(session, { path, name }) {
  const outputs = edits.pipelineOutputsFrom(session.draft, path).map((one) => `“${one.name}”`);
  if (!session.change((draft) => edits.removeStep(draft, path))) return;
  session.select(undefined);
  const undo = { label: 'Undo', act: () => session.undo() };
  const noun = outputs.length === 1 ? 'output' : 'outputs';
  const loss = outputs.length ? ` The pipeline has lost its ${noun} ${outputs.join(', ')}.` : '';
  session.say(`Deleted “${name}” and its connections.${loss}`, 'Succeeded', [undo]);
}

/**
 * @param {Session} session
 * @param {EditorStep} step
 */
function stepPanel(session, step) {
  const { path, key, task, frame, isNested } = step;
  const container = at(session.draft, ...edits.placesOf(session.draft, path).executor, 'container');
  const builtIn = programs.builtInKind(container);
  const isGenerated = frame && frame !== 'pipeline';
  /** @type {(draft: Draft, text: string) => Draft} */
  const rename = (original, text) =>
    changeStep(original, path, (draft, places) =>
      withValue(draft, [...places.task, 'taskInfo', 'name'], text || key),
    );
  const name = { id: 'name', label: 'Name', value: task.taskInfo?.name ?? key, write: rename };
  const unplaced = session.problems.filter(
    (one) => one.step === path && !FIELD_IDS.has(one.field) && !one.field.startsWith('input:'),
  );
  const note = frame
    ? 'Select a step in this frame to change its settings. Its structure is fixed.'
    : isNested && 'This step is in a frame, so its connections are fixed.';

  return html`<div class="port-name">
      <h2 tabindex="-1">${step.name}</h2>
      ${isNested ? null : html`<button class="danger" @click=${() => deleteStep(session, step)}>Delete</button>`}
    </div>
    ${note ? html`<small class="detail">${note}</small>` : null} ${unplaced.map(problemText)}
    ${isGenerated ? null : html`<label class="setting"><small>Name</small>${textField(session, name)}</label>`}
    ${builtIn === 'command' ? settingField(session, programs.COMMAND_TEXT) : null}
    ${builtIn === 'script' ? fileSection(session, path, container.command) : null}
    ${portSection(session, step, 'inputDefinitions', builtIn)}
    ${portSection(session, step, 'outputDefinitions', builtIn)} ${orderSection(session, step)}
    ${container ? settingsSection(session, step) : null}
    ${container ? LIST_SETTINGS.map((one) => listSection(session, path, one)) : null}`;
}

/**
 * @param {Session} session
 * @param {Port} parameter
 */
function parameterRow(session, parameter) {
  const { name, type, definition } = parameter;
  const place = [...edits.PARAMETERS, name];
  /** @type {(draft: Draft, text: string) => Draft} */
  const writeDefault = (draft, text) => {
    const changed = withValue(
      draft,
      [...place, 'defaultValue'],
      text ? valueOf(text, type) : undefined,
    );
    return withValue(changed, [...place, 'isOptional'], text ? true : undefined);
  };
  /** @type {(draft: Draft, text: string) => Draft} */
  const writeValue = (draft, text) => withValue(draft, ['parameters', name], text || undefined);
  const defaultField = {
    id: `default:${name}`,
    label: `Default of ${name}`,
    value: definition.defaultValue,
    write: writeDefault,
  };
  const value = at(session.draft, 'parameters', name);
  const valueField = {
    id: `parameter:${name}`,
    label: `Value of ${name} in the next run`,
    value,
    // The run that was opened may have set an empty text in place of the default.
    placeholder: value === '' ? 'empty string' : textOf(definition.defaultValue),
    write: writeValue,
  };
  const remove = () => session.change((draft) => edits.removeParameter(draft, name));
  return html`<li>
    <div class="port-name">
      <code>${printable(name)}</code><small>${typeName(parameter)}</small>
      ${removeButton(`Remove the parameter ${name}`, remove)}
    </div>
    <div class="pair">
      <label><small>Default</small>${textField(session, defaultField)}</label>
      <label><small>Next run</small>${textField(session, valueField)}</label>
    </div>
    ${problemsAt(session, `parameter:${name}`)}
  </li>`;
}

/** @param {Session} session */
function pipelinePanel(session) {
  const { draft, problems, steps, source } = session;
  /** @type {(draft: Draft, text: string) => Draft} */
  const rename = (original, text) => {
    const renamed = withValue(original, ['name'], text);
    // The name inside a pipeline is part of its cache keys, so only a new one changes it.
    if (source.kind) return renamed;
    return withValue(renamed, ['pipeline', 'pipelineInfo', 'name'], edits.slug(text) || 'pipeline');
  };
  /** @type {(name: string, type: string) => boolean} */
  const add = (name, parameterType) =>
    session.change((one) => edits.addParameter(one, name, { parameterType }).draft);
  /** @param {Problem} problem */
  const problemItem = (problem) => {
    const step = steps.find((one) => one.path === problem.step);
    const field = problem.field.match(/^input:(.*)/)?.[1];
    return html`<li>
      ${step ? html`<button class="link" @click=${() => session.select(step.path)}>${step.name}${field && `: ${printable(field)}`}</button>` : null}
      ${problemText(problem)}
    </li>`;
  };

  const ports = edits.portsOf(draft.pipeline.root, 'inputDefinitions');
  const parameters = ports.filter((port) => port.group === 'parameters');
  const listed = steps.length
    ? problems.filter((one) => !parameters.some((it) => one.field === `parameter:${it.name}`))
    : [];
  return html`<h2 tabindex="-1">Pipeline</h2>
    <label class="setting">
      <small>Name</small>
      ${textField(session, { id: 'pipeline-name', label: 'Pipeline name', value: draft.name, write: rename })}
      <small>Save adds a version to the pipeline of this name in ${source.namespace}.</small>
    </label>
    ${
      listed.length
        ? html`<h3>Problems</h3>
            <ul>
              ${listed.slice(0, 50).map(problemItem)}
            </ul>`
        : null
    }
    <h3>Parameters</h3>
    <ul>
      ${parameters.map((parameter) => parameterRow(session, parameter))}
    </ul>
    ${addForm({ noun: 'parameter', types: programs.VALUE_TYPES, pattern: '[A-Za-z]\\w*' }, add)}`;
}

/** @param {Session} session */
export function inspector(session) {
  const step = session.steps.find((one) => one.path === session.selected);
  if (!step) session.selected = undefined;
  return html`<aside class="inspector" aria-label="Inspector">
    ${step ? html`<button class="link back" @click=${() => session.select(undefined)}>‹ Pipeline and parameters</button>` : null}
    ${step ? stepPanel(session, step) : pipelinePanel(session)}
  </aside>`;
}
