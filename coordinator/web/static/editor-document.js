// Reads and changes the steps of a draft. Every change returns a new draft, in which all fields
// that it does not concern are as they were.
import { printable } from './connection.js';
import { at, entriesAt, withValue } from './json-tree.js';

/**
 * @typedef {import('./json-tree.js').Path} Path
 *
 * @typedef {object} Draft
 * @property {string} name The name under which it is saved.
 * @property {string} [base] The newest version of that pipeline that the user knows of.
 * @property {any} pipeline The compiled pipeline.
 * @property {any} [platform] Its platform settings.
 * @property {Record<string, string>} [parameters] The values for a run, as they were typed.
 * @property {import('./graph-layout.js').Step[]} [frames] Their titles and kinds.
 * @property {unknown[]} [inherited] The errors that it had when it was opened, which only warn.
 *
 * @typedef {object} Port An input or an output.
 * @property {string} name
 * @property {'parameters' | 'artifacts'} group
 * @property {string} type Such as `STRING` or `Dataset`.
 * @property {any} definition
 *
 * @typedef {{producer: string, output?: string, input: string}} Connection
 *
 * @typedef {import('./graph-layout.js').Step & {
 *   key: string, task: any, inputs: Port[], outputs: Port[], connections: Connection[],
 *   isNested: boolean, caption: string,
 * }} EditorStep
 *
 * @typedef {object} Template What a new step copies.
 * @property {string} name
 * @property {any} component
 * @property {any} executor
 * @property {any} [platform]
 * @property {string} [source] The pipeline or file in which it was found.
 */

/** A change that would leave the pipeline broken in a way that the editor cannot repair. */
export class Refusal extends Error {}

export const PARAMETERS = ['pipeline', 'root', 'inputDefinitions', 'parameters'];
const TASKS = ['pipeline', 'root', 'dag', 'tasks'];
const COMPONENTS = ['pipeline', 'components'];
const EXECUTORS = ['pipeline', 'deploymentSpec', 'executors'];
const PLATFORMS = ['platform', 'platforms', 'kubernetes', 'deploymentSpec', 'executors'];
const GROUPS = /** @type {const} */ (['artifacts', 'parameters']);
/** The SDK's prefix for an input that a frame or a placeholder needs. */
const CHANNEL_PREFIX = 'pipelinechannel--';
const OLDER_TYPES = { INT: 'NUMBER_INTEGER', DOUBLE: 'NUMBER_DOUBLE' };
const MAX_STEPS = 5000;

/** @returns {Draft} */
export function emptyDraft() {
  const root = { dag: { tasks: {} } };
  const pipeline = { pipelineInfo: { name: 'new-pipeline' }, schemaVersion: '2.1.0', root };
  return { name: 'new-pipeline', pipeline };
}

/** @param {string} name */
export const slug = (name) =>
  name
    .toLowerCase()
    .match(/[a-z0-9]+/g)
    ?.join('-')
    .slice(0, 40)
    .replace(/-$/, '') ?? '';

/**
 * @param {string} wanted
 * @param {(name: string) => unknown} isTaken
 * @param {string} separator
 */
function unusedName(wanted, isTaken, separator = '-') {
  let name = wanted;
  for (let number = 2; isTaken(name); number++) name = `${wanted}${separator}${number}`;
  return name;
}

/**
 * @param {any} component
 * @param {'inputDefinitions' | 'outputDefinitions'} side
 * @returns {Port[]}
 */
export function portsOf(component, side) {
  return GROUPS.flatMap((group) =>
    entriesAt(component, side, group).map(([name, definition]) => {
      const artifact = definition.artifactType?.schemaTitle?.replace(/^system\./, '') ?? 'Artifact';
      const parameter = definition.parameterType ?? OLDER_TYPES[definition.type] ?? definition.type;
      return {
        name,
        group,
        definition,
        type: group === 'artifacts' ? artifact : (parameter ?? ''),
      };
    }),
  );
}

/**
 * Whether an output or a parameter can be passed to an input.
 * @param {Port} given
 * @param {Port} input
 */
export function fits(given, input) {
  if (given.group !== input.group) return false;
  if (given.definition.isArtifactList && !input.definition.isArtifactList) return false;
  const isAny = [given.type, input.type].some((type) => ['', 'Artifact'].includes(type));
  const isWidened = given.type === 'NUMBER_INTEGER' && input.type === 'NUMBER_DOUBLE';
  return isAny || isWidened || given.type === input.type;
}

/**
 * @param {any} task
 * @returns {Connection[]}
 */
function connectionsOf(task) {
  return GROUPS.flatMap((group) =>
    entriesAt(task, 'inputs', group).flatMap(([input, source]) => {
      const from =
        source.taskOutputParameter ?? source.taskOutputArtifact ?? source.taskFinalStatus;
      const output = from?.outputParameterKey ?? from?.outputArtifactKey;
      return from ? [{ producer: from.producerTask, output, input }] : [];
    }),
  );
}

/**
 * Returns all steps, each frame before its own.
 * @param {Draft} draft
 */
export function stepsOf(draft) {
  const frames = new Map(draft.frames?.map((frame) => [frame.path, frame]));
  /** @type {EditorStep[]} */
  const steps = [];
  const groups = [{ prefix: '', tasks: entriesAt(draft, ...TASKS) }];
  for (const { prefix, tasks } of groups) {
    if (steps.length >= MAX_STEPS) break;
    for (const [key, task] of tasks) {
      const path = prefix + key;
      const component = at(draft, ...COMPONENTS, task.componentRef?.name);
      const executor = at(draft, ...EXECUTORS, component?.executorLabel);
      const frame = component?.dag ? (frames.get(path)?.frame ?? 'pipeline') : undefined;
      const isGenerated = frame && frame !== 'pipeline';
      const connections = connectionsOf(task);
      const producers = connections.map((connection) => connection.producer);
      steps.push({
        path,
        key,
        task,
        frame,
        connections,
        name: printable(isGenerated ? frames.get(path).name : task.taskInfo?.name || key),
        after: [...new Set([...(task.dependentTasks ?? []), ...producers])],
        inputs: isGenerated ? [] : portsOf(component, 'inputDefinitions'),
        outputs: portsOf(component, 'outputDefinitions'),
        isNested: Boolean(prefix),
        caption: printable(executor?.importer ? 'import' : (executor?.container?.image ?? '')),
      });
      if (frame) groups.push({ prefix: `${path}/`, tasks: entriesAt(component, 'dag', 'tasks') });
    }
  }
  return steps;
}

/**
 * Returns where the parts of a step are in a draft.
 * @param {Draft} draft
 * @param {string} path
 * @returns {{task: Path, component: Path, executor: Path, platform: Path}}
 */
export function placesOf(draft, path) {
  let task = [];
  let component = ['pipeline', 'root'];
  for (const key of path.split('/')) {
    task = [...component, 'dag', 'tasks', key];
    component = [...COMPONENTS, at(draft, ...task, 'componentRef', 'name')];
  }
  const label = at(draft, ...component, 'executorLabel');
  return { task, component, executor: [...EXECUTORS, label], platform: [...PLATFORMS, label] };
}

/**
 * The SDK loads a file as a single component if one is named like the pipeline, and would lose all
 * other steps. So that name is never given out.
 * @param {Draft} draft
 * @param {Path} list
 * @param {string} wanted
 */
function unusedKey(draft, list, wanted) {
  const own = draft.pipeline.pipelineInfo?.name;
  const reserved = [`comp-${own}`, `exec-${own}`];
  return unusedName(wanted, (name) => reserved.includes(name) || at(draft, ...list, name));
}

/**
 * Gives a step its own copy of each component and executor that it shares with another step, so
 * that a change affects no other.
 * @param {Draft} original
 * @param {string} path
 */
export function unshare(original, path) {
  let draft = original;
  const keys = path.split('/');
  for (let depth = 1; depth <= keys.length; depth++) {
    const places = placesOf(draft, keys.slice(0, depth).join('/'));
    const name = String(places.component.at(-1));
    const owners = [draft.pipeline.root, ...Object.values(draft.pipeline.components)];
    const tasks = owners.flatMap((owner) => Object.values(owner.dag?.tasks ?? {}));
    if (tasks.filter((task) => task.componentRef?.name === name).length > 1) {
      const copy = unusedKey(draft, COMPONENTS, name);
      draft = withValue(draft, [...COMPONENTS, copy], at(draft, ...places.component));
      draft = withValue(draft, [...places.task, 'componentRef', 'name'], copy);
    }
  }

  const places = placesOf(draft, path);
  const label = places.executor.at(-1);
  const users = entriesAt(draft, ...COMPONENTS).filter(([, one]) => one.executorLabel === label);
  if (label === undefined || users.length < 2) return draft;
  const copy = unusedKey(draft, EXECUTORS, String(label));
  draft = withValue(draft, [...EXECUTORS, copy], at(draft, ...places.executor));
  draft = withValue(draft, [...PLATFORMS, copy], at(draft, ...places.platform));
  return withValue(draft, [...places.component, 'executorLabel'], copy);
}

/**
 * Renames the component and the executor that are named like the pipeline. See `unusedKey`.
 * @param {Draft} original
 */
export function withoutReservedNames(original) {
  let draft = original;
  /** @type {(list: Path, from: string, to: string) => void} */
  const move = (list, from, to) => {
    draft = withValue(draft, [...list, to], at(draft, ...list, from));
    draft = withValue(draft, [...list, from], undefined);
  };

  const label = `exec-${draft.pipeline.pipelineInfo?.name}`;
  if (at(draft, ...EXECUTORS, label)) {
    const renamed = unusedKey(draft, EXECUTORS, label);
    move(EXECUTORS, label, renamed);
    move(PLATFORMS, label, renamed);
    for (const [name, component] of entriesAt(draft, ...COMPONENTS)) {
      if (component.executorLabel !== label) continue;
      draft = withValue(draft, [...COMPONENTS, name, 'executorLabel'], renamed);
    }
  }

  const name = `comp-${draft.pipeline.pipelineInfo?.name}`;
  if (at(draft, ...COMPONENTS, name)) {
    const renamed = unusedKey(draft, COMPONENTS, name);
    const users = stepsOf(draft).filter((step) => step.task.componentRef?.name === name);
    for (const { task } of users.map((step) => placesOf(draft, step.path))) {
      draft = withValue(draft, [...task, 'componentRef', 'name'], renamed);
    }
    move(COMPONENTS, name, renamed);
  }
  return draft;
}

/**
 * @param {Draft} original
 * @param {Template} template
 * @returns {{draft: Draft, path: string}}
 */
export function addStep(original, { name, component, executor, platform }) {
  const path = unusedKey(original, TASKS, slug(name) || 'step');
  const componentName = unusedKey(original, COMPONENTS, `comp-${path}`);
  const executorLabel = unusedKey(original, EXECUTORS, `exec-${path}`);
  const task = {
    taskInfo: { name: path },
    componentRef: { name: componentName },
    cachingOptions: { enableCache: true },
  };
  let draft = withValue(original, [...TASKS, path], task);
  draft = withValue(draft, [...COMPONENTS, componentName], { ...component, executorLabel });
  draft = withValue(draft, [...EXECUTORS, executorLabel], executor);
  return { draft: withValue(draft, [...PLATFORMS, executorLabel], platform ?? undefined), path };
}

/** @type {(tree: unknown, field: string, name: string) => boolean} */
const mentions = (tree, field, name) =>
  JSON.stringify(tree ?? null).includes(`"${field}":${JSON.stringify(name)}`);

/**
 * Sets the steps that a step waits for.
 * @param {Draft} draft
 * @param {string} path
 * @param {string[]} keys
 */
export function setOrder(draft, path, keys) {
  const unique = [...new Set(keys)];
  const place = [...placesOf(draft, path).task, 'dependentTasks'];
  return withValue(draft, place, unique.length ? unique : undefined);
}

/**
 * A constant with placeholders has further inputs for them. Removes those that nothing refers to.
 * @param {Draft} original
 * @param {ReturnType<typeof placesOf>} places
 */
function withoutPlaceholderInputs(original, places) {
  // Platform settings refer to such inputs without naming them.
  if (at(original, ...places.platform)) return original;
  const users = JSON.stringify([at(original, ...places.task), at(original, ...places.executor)]);
  let draft = original;
  for (const [name] of entriesAt(draft, ...places.task, 'inputs', 'parameters')) {
    const isDefined = at(draft, ...places.component, 'inputDefinitions', 'parameters', name);
    const isUsed = isDefined || users.split(name).length > 2;
    if (name.startsWith(CHANNEL_PREFIX) && !isUsed) {
      draft = withValue(draft, [...places.task, 'inputs', 'parameters', name], undefined);
    }
  }
  return draft;
}

/**
 * Sets where an input comes from, and makes the step wait for exactly the producers that it needs.
 * @param {Draft} original
 * @param {string} path
 * @param {Pick<Port, 'name' | 'group'>} input
 * @param {any} source `undefined` leaves the input unset.
 */
export function setInput(original, path, { name, group }, source) {
  const isImporter = at(original, ...placesOf(original, path).executor, 'importer');
  let draft = path.includes('/') || isImporter ? unshare(original, path) : original;
  const places = placesOf(draft, path);
  const before = connectionsOf(at(draft, ...places.task));
  draft = withValue(draft, [...places.task, 'inputs', group, name], source);
  if (isImporter && name === 'uri') {
    // The SDK also writes a constant URI into the executor, where it would win.
    const uri = [...places.executor, 'importer', 'artifactUri'];
    draft = withValue(draft, uri, { runtimeParameter: 'uri' });
  }

  if (!source?.runtimeValue) draft = withoutPlaceholderInputs(draft, places);

  const task = at(draft, ...places.task);
  const needed = connectionsOf(task).map((connection) => connection.producer);
  /** @param {string} key */
  const stays = (key) =>
    !before.some((connection) => connection.producer === key) ||
    mentions(at(draft, ...places.platform), 'producerTask', key);
  return setOrder(draft, path, [...(task.dependentTasks ?? []).filter(stays), ...needed]);
}

/**
 * Returns the source that passes an output of another step to an input.
 * @param {Port} input
 * @param {string} producerTask
 * @param {string} output
 */
export const outputSource = (input, producerTask, output) =>
  input.group === 'artifacts'
    ? { taskOutputArtifact: { producerTask, outputArtifactKey: output } }
    : { taskOutputParameter: { producerTask, outputParameterKey: output } };

/**
 * Returns the outputs of the pipeline that a step provides.
 * @param {Draft} draft
 * @param {string} path
 */
export function pipelineOutputsFrom(draft, path) {
  return GROUPS.flatMap((group) =>
    entriesAt(draft, 'pipeline', 'root', 'dag', 'outputs', group)
      .filter(([, source]) => mentions(source, 'producerSubtask', path))
      .map(([name]) => ({ group, name })),
  );
}

/**
 * Removes a step that is in no frame, with its connections and the outputs of the pipeline that it
 * provides.
 * @param {Draft} original
 * @param {string} path
 * @throws {Refusal}
 */
export function removeStep(original, path) {
  const steps = stepsOf(original);
  const others = steps.filter((step) => step.path.split('/')[0] !== path);
  let draft = original;
  for (const step of others) {
    const used = step.isNested ? [] : step.connections.filter((one) => one.producer === path);
    const inputs = used.map((one) => one.output && step.inputs.find((it) => it.name === one.input));
    const settings = at(draft, ...placesOf(draft, step.path).platform);
    if (!inputs.every(Boolean) || mentions(settings, 'producerTask', path)) {
      throw new Refusal(
        `“${step.name}” uses this step in a way that the editor cannot change. Delete that first.`,
      );
    }
    if (step.isNested || !step.after.includes(path)) continue;
    for (const input of inputs) draft = setInput(draft, step.path, input, undefined);
    const order = at(draft, ...TASKS, step.path, 'dependentTasks') ?? [];
    draft = setOrder(
      draft,
      step.path,
      order.filter((/** @type {string} */ key) => key !== path),
    );
  }
  draft = withValue(draft, [...TASKS, path], undefined);

  for (const { group, name } of pipelineOutputsFrom(draft, path)) {
    draft = withValue(draft, ['pipeline', 'root', 'dag', 'outputs', group, name], undefined);
    draft = withValue(draft, ['pipeline', 'root', 'outputDefinitions', group, name], undefined);
  }

  // Components and executors go with the last step that uses them.
  const kept = others.map((step) => placesOf(draft, step.path));
  for (const step of steps.filter((one) => one.path.split('/')[0] === path)) {
    const removed = placesOf(original, step.path);
    for (const part of /** @type {const} */ (['component', 'executor', 'platform'])) {
      if (kept.some((places) => places[part].at(-1) === removed[part].at(-1))) continue;
      draft = withValue(draft, removed[part], undefined);
    }
  }
  return draft;
}

/**
 * Adds a parameter to the pipeline, with a number after its name if that is taken.
 * @param {Draft} draft
 * @param {string} wanted
 * @param {any} definition
 */
export function addParameter(draft, wanted, definition) {
  const name = unusedName(wanted, (one) => at(draft, ...PARAMETERS, one), '_');
  return { draft: withValue(draft, [...PARAMETERS, name], definition), name };
}

/**
 * @param {Draft} draft
 * @param {string} name
 * @throws {Refusal}
 */
export function removeParameter(draft, name) {
  const user = stepsOf(draft).find((step) => {
    const settings = at(draft, ...placesOf(draft, step.path).platform);
    const nameInTask = step.isNested ? CHANNEL_PREFIX + name : name;
    return (
      mentions([step.task, settings], 'componentInputParameter', nameInTask) ||
      mentions(settings, 'componentInputParameter', name)
    );
  });
  if (user) throw new Refusal(`“${user.name}” uses the parameter ${name}. Change that step first.`);
  return withValue(
    withValue(draft, [...PARAMETERS, name], undefined),
    ['parameters', name],
    undefined,
  );
}
