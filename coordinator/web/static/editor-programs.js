// The editor's built-in steps, and the settings of a step's program.
import { placesOf, portsOf, setInput, unshare } from './editor-document.js';
import { commandOf, escape, isScript, unescape } from './editor-files.js';
import { at, textOf, withValue } from './json-tree.js';

/**
 * @typedef {import('./editor-document.js').Draft} Draft
 * @typedef {import('./editor-document.js').Port} Port
 * @typedef {import('./editor-document.js').Template} Template
 * @typedef {ReturnType<typeof placesOf>} Places
 * @typedef {'inputDefinitions' | 'outputDefinitions'} Side
 *
 * @typedef {object} Setting
 * @property {string} id The field of the coordinator's problems.
 * @property {string} label
 * @property {string} [placeholder]
 * @property {RegExp} [pattern] Other text is not applied, and `advice` is shown.
 * @property {string} [advice]
 * @property {(draft: Draft, places: Places) => unknown} read
 * @property {(draft: Draft, places: Places, text: string) => Draft} write
 */

export const VALUE_TYPES = {
  STRING: 'string',
  NUMBER_INTEGER: 'integer',
  NUMBER_DOUBLE: 'number',
  BOOLEAN: 'boolean',
  LIST: 'list',
  STRUCT: 'object',
};
export const FILE_TYPES = {
  Artifact: 'file',
  Dataset: 'Dataset',
  Model: 'Model',
  HTML: 'HTML',
  Markdown: 'Markdown',
};

/** The name of the shell of a command, by which the editor recognizes such a step. */
const COMMAND_NAME = 'muster-command';
const PIP_INSTALL = 'python3 -m pip install --quiet --no-warn-script-location';
/** How the SDK's script for packages ends. */
const PIP_END = /\s*&& "\$0" "\$@"\s*$/;

/** @param {string} type */
const artifactType = (type) => ({ schemaTitle: `system.${type}`, schemaVersion: '0.0.1' });

/** @type {Template} */
export const COMMAND = {
  name: 'command',
  component: {},
  executor: { container: { image: 'python', command: ['sh', '-ec', 'echo hello', COMMAND_NAME] } },
};

/** @type {Template} */
export const IMPORT = {
  name: 'import-data',
  component: {
    inputDefinitions: { parameters: { uri: { parameterType: 'STRING' } } },
    outputDefinitions: { artifacts: { artifact: { artifactType: artifactType('Artifact') } } },
  },
  executor: {
    importer: { artifactUri: { runtimeParameter: 'uri' }, typeSchema: artifactType('Artifact') },
  },
};

/**
 * Returns which built-in step with declared inputs and outputs a container is, if any.
 * @param {any} container
 */
export function builtInKind(container) {
  if (container?.command?.[3] === COMMAND_NAME) return 'command';
  return isScript(container?.command) ? 'script' : undefined;
}

/**
 * @param {Port} port
 * @param {Side} side
 */
function placeholder({ name, group }, side) {
  const isInput = side === 'inputDefinitions';
  const suffix = group === 'artifacts' ? '.path' : isInput ? '' : '.output_file';
  return `{{$.${isInput ? 'inputs' : 'outputs'}.${group}['${name}']${suffix}}}`;
}

/** @param {{value?: string}} variable */
export const isPortVariable = ({ value }) => /^\{\{\$\.(in|out)puts\./.test(value);

/**
 * Passes the inputs and outputs of a component to a built-in step: as options to a script, and as
 * variables to a command.
 * @param {any} container
 * @param {any} component
 */
function withPorts(container, component) {
  const sides = /** @type {Side[]} */ (['inputDefinitions', 'outputDefinitions']);
  const ports = sides.flatMap((side) =>
    portsOf(component, side).map((port) => ({ ...port, value: placeholder(port, side) })),
  );
  if (builtInKind(container) === 'command') {
    const own = (container.env ?? []).filter((one) => !isPortVariable(one));
    const env = [...own, ...ports.map(({ name, value }) => ({ name, value }))];
    return withValue(container, ['env'], env.length ? env : undefined);
  }

  const args = ports.flatMap(({ name, value, definition }) => {
    const option = [`--${name}`, value];
    const ifPresent = { IfPresent: { InputName: name, Then: option } };
    return definition.isOptional ? [JSON.stringify(ifPresent)] : option;
  });
  return withValue(container, ['args'], args.length ? args : undefined);
}

/**
 * @param {any} component
 * @param {Side} side
 * @param {{name: string, type: string, isOptional?: boolean}} port
 */
function withPort(component, side, { name, type, isOptional }) {
  const isValue = Object.hasOwn(VALUE_TYPES, type);
  const definition = isValue ? { parameterType: type } : { artifactType: artifactType(type) };
  const place = [side, isValue ? 'parameters' : 'artifacts', name];
  return withValue(component, place, isOptional ? { ...definition, isOptional } : definition);
}

/**
 * Declares an input or an output of a built-in step, or changes its type. Without a type, it is
 * removed.
 * @param {Draft} original
 * @param {string} path
 * @param {{side: Side, name: string, type?: string}} port
 */
export function declarePort(original, path, { side, name, type }) {
  let draft = unshare(original, path);
  const places = placesOf(draft, path);
  let component = at(draft, ...places.component);
  const old = portsOf(component, side).find((port) => port.name === name);
  const group = type && (Object.hasOwn(VALUE_TYPES, type) ? 'parameters' : 'artifacts');
  if (old && old.group !== group) {
    component = withValue(component, [side, old.group, name], undefined);
    if (side === 'inputDefinitions') draft = setInput(draft, path, old, undefined);
  }
  if (type) {
    component = withPort(component, side, { name, type, isOptional: old?.definition.isOptional });
  }

  const container = [...places.executor, 'container'];
  draft = withValue(draft, container, withPorts(at(draft, ...container), component));
  return withValue(draft, places.component, component);
}

/**
 * Returns a step for a script, with a first declaration of its inputs and outputs from the options
 * that it gives to argparse.
 * @param {import('./editor-files.js').StepFile} script
 * @returns {Template}
 */
export function scriptTemplate(script) {
  let component = {};
  const calls = script.text
    .replace(/^\s*#.*/gm, '')
    .split('.add_argument(')
    .slice(1);
  for (const call of calls.map((text) => text.split(/\)\s*(?:[\n;#]|$)/)[0])) {
    const name = call.match(/^\s*(?:['"]-\w['"]\s*,\s*)?['"]--([A-Za-z][\w-]*)['"]/)?.[1];
    if (!name || /\b(action|nargs)\s*=/.test(call)) continue;
    if (/^out(put)?($|[-_])/.test(name)) {
      component = withPort(component, 'outputDefinitions', { name, type: 'Artifact' });
      continue;
    }

    const declared = call.match(/\btype\s*=\s*(?:\w+\.)?(\w+)/)?.[1];
    const isOptional = !/\brequired\s*=\s*True/.test(call);
    const types = {
      int: 'NUMBER_INTEGER',
      float: 'NUMBER_DOUBLE',
      str: 'STRING',
      Path: 'Artifact',
    };
    const type = at(types, declared) ?? (isOptional ? 'STRING' : 'Artifact');
    component = withPort(component, 'inputDefinitions', { name, type, isOptional });
  }
  const container = withPorts({ image: 'python', command: commandOf([script]) }, component);
  return { name: script.path.replace(/\.py$/, ''), component, executor: { container } };
}

/**
 * Splits the script with which the SDK installs a function's packages. Returns `undefined` for any
 * other program, and for a script with further options such as an index.
 * @param {any} container
 */
function pipScript(container) {
  const script = container.command?.[2] ?? '';
  const start = script.indexOf(PIP_INSTALL);
  if (start < 0 || !PIP_END.test(script)) return undefined;
  const calls = script.slice(start).replace(PIP_END, '').split('&&');
  const lists = calls.map((call) => call.replace(/\s+/g, ' ').trim().replace(PIP_INSTALL, ''));
  if (!lists.every((list) => /^( '[^']*')+$/.test(list))) return undefined;

  const words = lists.map((list) => list.match(/'[^']*'/g).map((word) => word.slice(1, -1)));
  /** @param {string} word */
  const isSdk = (word) => /^(kfp==|--no-deps$|typing-extensions.*;)/.test(word);
  return {
    head: script.slice(0, start),
    sdk: words.map((list) => list.filter(isSdk)).filter((list) => list.length),
    packages: words.flat().filter((word) => !isSdk(word)),
  };
}

/** @type {(places: Places, name: string) => import('./json-tree.js').Path} */
export const annotation = (places, name) => [
  ...places.platform,
  'podMetadata',
  'annotations',
  name,
];

/** @type {Setting} */
const PACKAGES = {
  id: 'packages',
  label: 'Packages',
  placeholder: 'pandas, torch==2.5',
  read(draft, places) {
    const compiled = pipScript(at(draft, ...places.executor, 'container'));
    return compiled?.packages.join(', ') ?? at(draft, ...annotation(places, 'muster.dev/packages'));
  },
  write(draft, places, text) {
    const compiled = pipScript(at(draft, ...places.executor, 'container'));
    if (!compiled) {
      return withValue(draft, annotation(places, 'muster.dev/packages'), text || undefined);
    }
    // Commas also separate the versions in `a>=1,<2` and the extras in `a[b,c]`.
    const names = text
      .split(/,(?!\s*[<>=!~]|[^[]*\])/)
      .map((one) => one.trim().replaceAll("'", '"'));
    const lists = [names.filter(Boolean), ...compiled.sdk].filter((list) => list.length);
    const calls = lists.map((list) => `${PIP_INSTALL} '${list.join("' '")}'`);
    const script = `${compiled.head}${calls.join('  &&  ') || 'true'} && "$0" "$@"\n`;
    return withValue(draft, [...places.executor, 'container', 'command', 2], script);
  },
};

/**
 * Returns the setting of a request, which also moves the limit if the step has one.
 * @param {{id: string, label: string, placeholder: string}} field
 * @param {'Cpu' | 'Memory'} resource
 * @returns {Setting}
 */
function resourceSetting(field, resource) {
  const older = resource.toLowerCase();
  return {
    ...field,
    read(draft, places) {
      const all = at(draft, ...places.executor, 'container', 'resources') ?? {};
      const amount = textOf(all[`${older}Request`] ?? all[`${older}Limit`]);
      const olderText = amount && amount + (resource === 'Memory' ? 'G' : '');
      return all[`resource${resource}Request`] || all[`resource${resource}Limit`] || olderText;
    },
    write(original, places, text) {
      const place = [...places.executor, 'container', 'resources'];
      const all = at(original, ...place) ?? {};
      const hasLimit = all[`resource${resource}Limit`] || all[`${older}Limit`];
      const values = {
        [`resource${resource}Request`]: text,
        [`resource${resource}Limit`]: hasLimit && text,
        [`${older}Request`]: '',
        [`${older}Limit`]: '',
      };
      let draft = original;
      for (const [name, value] of Object.entries(values)) {
        draft = withValue(draft, [...place, name], value || undefined);
      }
      return draft;
    },
  };
}

/** @type {Setting} */
export const COMMAND_TEXT = {
  id: 'command',
  label: 'Shell command',
  read: (draft, places) => unescape(at(draft, ...places.executor, 'container', 'command', 2)),
  write: (draft, places, text) =>
    withValue(draft, [...places.executor, 'container', 'command', 2], escape(text)),
};

/** @type {Setting[]} */
export const SETTINGS = [
  {
    id: 'image',
    label: 'Image',
    read: (draft, places) => at(draft, ...places.executor, 'container', 'image'),
    write: (draft, places, text) =>
      withValue(draft, [...places.executor, 'container', 'image'], text),
  },
  PACKAGES,
  resourceSetting({ id: 'cpus', label: 'CPUs', placeholder: 'default' }, 'Cpu'),
  resourceSetting({ id: 'memory', label: 'Memory', placeholder: 'default' }, 'Memory'),
  {
    id: 'gpus',
    label: 'GPUs',
    placeholder: '0',
    read(draft, places) {
      const accelerator = at(draft, ...places.executor, 'container', 'resources', 'accelerator');
      return accelerator?.resourceCount || accelerator?.count;
    },
    write(draft, places, text) {
      const place = [...places.executor, 'container', 'resources', 'accelerator'];
      const old = at(draft, ...place);
      const resourceType = old?.resourceType || old?.type || 'nvidia.com/gpu';
      return withValue(draft, place, text ? { resourceType, resourceCount: text } : undefined);
    },
  },
  {
    id: 'ranks',
    label: 'Ranks',
    placeholder: '1',
    pattern: /^([1-9]\d{0,4}|[A-Za-z_][\w-]*)?$/,
    advice: 'Enter a number from 1, or the name of an input.',
    read: (draft, places) => at(draft, ...annotation(places, 'muster.dev/world-size')),
    write: (draft, places, text) =>
      withValue(draft, annotation(places, 'muster.dev/world-size'), text || undefined),
  },
  {
    id: 'retries',
    label: 'Retries',
    placeholder: '0',
    pattern: /^\d{0,4}$/,
    advice: 'Enter a whole number.',
    read: (draft, places) => at(draft, ...places.task, 'retryPolicy', 'maxRetryCount'),
    write: (draft, places, text) =>
      withValue(draft, [...places.task, 'retryPolicy', 'maxRetryCount'], Number(text) || undefined),
  },
];

/** @type {Setting} */
export const CACHE_KEY = {
  id: 'cache-key',
  label: 'Cache key',
  read: (draft, places) => at(draft, ...places.task, 'cachingOptions', 'cacheKey'),
  write: (draft, places, text) =>
    withValue(draft, [...places.task, 'cachingOptions', 'cacheKey'], text || undefined),
};
