// The environment variables, Secrets and volumes of a step, stored as kfp-kubernetes stores them.
import { Refusal } from './editor-document.js';
import { escape, unescape } from './editor-files.js';
import { annotation, isPortVariable } from './editor-programs.js';
import { at, withValue } from './json-tree.js';

/**
 * @typedef {import('./editor-document.js').Draft} Draft
 * @typedef {import('./editor-programs.js').Places} Places
 * @typedef {import('./json-tree.js').Path} Path
 *
 * @typedef {object} Item
 * @property {string} name A variable or a mount path, which a step has only once.
 * @property {string} value
 * @property {() => Draft} remove
 *
 * @typedef {object} ListSetting
 * @property {string} id
 * @property {string} title
 * @property {string} hint
 * @property {{label: string, pattern?: string, advice?: string}[]} fields Required if they have
 *   a pattern.
 * @property {(draft: Draft, places: Places) => Item[]} items
 * @property {(draft: Draft, places: Places, values: string[]) => Draft} add
 */

const VARIABLE = {
  label: 'Variable',
  pattern: '[A-Za-z_]\\w*',
  advice: 'Letters, digits and underscores',
};
const OBJECT_NAME = '[a-z0-9][a-z0-9.\\-]*';
const MOUNTS = 'muster.dev/mounts';

/** @type {(draft: Draft, place: Path) => any[]} */
const listAt = (draft, place) => at(draft, ...place) ?? [];

/** @type {(draft: Draft, place: Path, entry: unknown) => Draft} */
const append = (draft, place, entry) => withValue(draft, place, [...listAt(draft, place), entry]);

/** @type {(draft: Draft, place: Path, entry: unknown) => Draft} */
function without(draft, place, entry) {
  const rest = listAt(draft, place).filter((other) => other !== entry);
  return withValue(draft, place, rest.length ? rest : undefined);
}

/** @param {string} constant */
const constantParameter = (constant) => ({ runtimeValue: { constant } });

/** @type {(parameter: any, older?: string) => string} */
const nameOf = (parameter, older) =>
  (parameter ? parameter.runtimeValue?.constant : older) ?? '(set at run time)';

/** @param {Places} places */
const variablesPlace = (places) => [...places.executor, 'container', 'env'];

/** @type {(draft: Draft, places: Places, name: string) => Draft} */
function withoutVariable(draft, places, name) {
  if (
    listAt(draft, variablesPlace(places)).some((one) => one.name === name && isPortVariable(one))
  ) {
    throw new Refusal(`The variable "${name}" holds an input or an output. Choose another name.`);
  }
  const items = [...VARIABLES.items(draft, places), ...SECRETS.items(draft, places)];
  return items.find((item) => item.name === name)?.remove() ?? draft;
}

/** @type {ListSetting} */
const VARIABLES = {
  id: 'variables',
  title: 'Environment variables',
  hint: 'Anyone who can view the pipeline can read these values.',
  fields: [VARIABLE, { label: 'Value' }],
  items(draft, places) {
    const place = variablesPlace(places);
    const own = listAt(draft, place).filter((one) => !isPortVariable(one));
    return own.map((one) => ({
      name: one.name,
      value: unescape(one.value ?? ''),
      remove: () => without(draft, place, one),
    }));
  },
  add: (draft, places, [name, value]) =>
    append(withoutVariable(draft, places, name), variablesPlace(places), {
      name,
      value: escape(value),
    }),
};

/** @type {ListSetting} */
const SECRETS = {
  id: 'secrets',
  title: 'Secrets',
  hint: 'Sets a variable from a key of an existing Secret.',
  fields: [
    VARIABLE,
    { label: 'Secret', pattern: OBJECT_NAME, advice: 'The name of a Secret, not its value' },
    { label: 'Key', pattern: '[\\w.\\-]+', advice: 'A key of the Secret' },
  ],
  items(draft, places) {
    const place = [...places.platform, 'secretAsEnv'];
    return listAt(draft, place).flatMap((secret, index) =>
      (secret.keyToEnv ?? []).map((entry) => ({
        name: entry.envVar,
        value: `${nameOf(secret.secretNameParameter, secret.secretName)}/${entry.secretKey}`,
        remove: () =>
          secret.keyToEnv.length > 1
            ? without(draft, [...place, index, 'keyToEnv'], entry)
            : without(draft, place, secret),
      })),
    );
  },
  add: (draft, places, [envVar, secretName, secretKey]) =>
    append(withoutVariable(draft, places, envVar), [...places.platform, 'secretAsEnv'], {
      secretName,
      secretNameParameter: constantParameter(secretName),
      keyToEnv: [{ secretKey, envVar }],
    }),
};

/** @type {(draft: Draft, places: Places) => string[]} */
function addressMounts(draft, places) {
  const mounts = (at(draft, ...annotation(places, MOUNTS)) ?? '').split(',');
  return mounts.map((mount) => mount.trim()).filter(Boolean);
}

/** @type {(draft: Draft, places: Places, mounts: string[]) => Draft} */
const withAddressMounts = (draft, places, mounts) =>
  withValue(draft, annotation(places, MOUNTS), mounts.join(', ') || undefined);

/** @type {ListSetting} */
const VOLUMES = {
  id: 'volumes',
  title: 'Volumes',
  hint: 'Mounts a volume by its name, or a data set as NAME@VERSION.',
  fields: [
    {
      label: 'Mount path',
      pattern: '/[^,:]+',
      advice: 'An absolute path without commas or colons',
    },
    { label: 'Volume', pattern: `${OBJECT_NAME}(@[\\w.\\-]+)?`, advice: 'NAME or NAME@VERSION' },
  ],
  items(draft, places) {
    const place = [...places.platform, 'pvcMount'];
    const claims = listAt(draft, place).map((mount) => ({
      name: mount.mountPath,
      value: nameOf(mount.pvcNameParameter, mount.constant),
      remove: () => without(draft, place, mount),
    }));
    const addresses = addressMounts(draft, places).map((mount, index, all) => ({
      name: mount.slice(mount.lastIndexOf(':') + 1),
      value: mount.slice(0, mount.lastIndexOf(':')),
      remove: () => withAddressMounts(draft, places, all.toSpliced(index, 1)),
    }));
    return [...claims, ...addresses];
  },
  add(original, places, [mountPath, name]) {
    const replaced = VOLUMES.items(original, places).find((item) => item.name === mountPath);
    const draft = replaced?.remove() ?? original;
    if (name.includes('@')) {
      return withAddressMounts(draft, places, [
        ...addressMounts(draft, places),
        `data://${name}:${mountPath}`,
      ]);
    }
    const mount = { constant: name, pvcNameParameter: constantParameter(name), mountPath };
    return append(draft, [...places.platform, 'pvcMount'], mount);
  },
};

export const LIST_SETTINGS = [VARIABLES, SECRETS, VOLUMES];
