// The form that creates a notebook.
import { html } from './vendor/lit-html.js';
import { redraw } from './connection.js';
import { form, inputField, nameFields } from './forms.js';
import { route, withOptions } from './route.js';

/**
 * @typedef {{name: string, description: ?string, labels: Record<string, string>}} Configuration
 * @typedef {{source: string, path: string}} Mount
 *
 * @typedef {object} Choices What a namespace offers.
 * @property {string} namespace
 * @property {string[]} images
 * @property {string[]} volumes
 * @property {string[]} dataSets
 * @property {Configuration[]} configurations
 */

const CUSTOM_IMAGE = 'custom';

/** @type {{namespace: string, mounts: Mount[], configurations: Set<string>} | undefined} */
let selected;
let image = '';

addEventListener('hashchange', () => {
  if (route().query.page === 'notebooks') return;
  selected = undefined;
  image = '';
});

/** @param {Choices} choices */
function imageFields({ images }) {
  const select = ({ target }) => {
    image = target.value;
    redraw();
  };
  const control = html`<select name="listedImage" @change=${select}>
    <option value="">Default: SciPy, or PyTorch with GPUs</option>
    ${images.map((one) => html`<option value=${one}>${one.split('/').at(-1)}</option>`)}
    <option value=${CUSTOM_IMAGE}>Custom image…</option>
  </select>`;
  const custom = inputField('image', 'Custom image', 'image', { isRequired: true });
  return [{ title: 'Image', control }, image === CUSTOM_IMAGE ? custom : null];
}

/** @param {Mount} mount */
function mountRow(mount) {
  const type = ({ target }) => {
    mount.path = target.value;
    redraw();
  };
  const remove = () => {
    selected.mounts = selected.mounts.filter((other) => other !== mount);
    redraw();
  };
  return html`<span class="mount">
    <code>${mount.source}</code>
    <input
      aria-label="Mount path of ${mount.source}"
      required
      pattern="/[^,:]+"
      title="An absolute path without commas or colons"
      .value=${mount.path}
      @input=${type}
    />
    <button type="button" aria-label="Remove ${mount.source}" @click=${remove}>×</button>
  </span>`;
}

/** @param {Choices} choices */
function volumeField({ volumes, dataSets }) {
  const add = ({ target }) => {
    selected.mounts.push({ source: target.value, path: `/mnt/${target.value.replace('@', '-')}` });
    target.value = '';
    redraw();
  };
  /** @type {(label: string, sources: string[]) => unknown} */
  const group = (label, sources) => {
    const unused = sources.filter((one) => selected.mounts.every(({ source }) => source !== one));
    const options = unused.map((one) => html`<option value=${one}>${one}</option>`);
    return unused.length ? html`<optgroup label=${label}>${options}</optgroup>` : null;
  };
  const control = html`${selected.mounts.map(mountRow)}
    <select name="volume" aria-label="Attach a volume or data set" @change=${add}>
      <option value="">Attach a volume or data set…</option>
      ${group('Volumes', volumes)}${group('Data sets (read-only)', dataSets)}
    </select>`;
  const hint = 'The home directory, /home/jovyan, gets its own volume unless you mount one there.';
  return { title: 'Volumes', path: 'mountPath', isGroup: true, hint, control };
}

/** @param {Choices} choices */
function configurationField({ configurations }) {
  /** @param {Configuration} configuration */
  const box = ({ name, description }) => {
    const toggle = () => {
      if (!selected.configurations.delete(name)) selected.configurations.add(name);
      redraw();
    };
    return html`<label class="option"
      ><input
        type="checkbox"
        .checked=${selected.configurations.has(name)}
        @change=${toggle}
      />${description || name}</label
    >`;
  };
  if (!configurations.length) return null;
  const hint = 'The PodDefaults of the namespace.';
  return { title: 'Configurations', isGroup: true, hint, control: configurations.map(box) };
}

/**
 * @param {Choices} choices
 * @param {FormData} data
 */
function request({ configurations }, data) {
  const filled = Object.fromEntries([...data].filter(([, text]) => text));
  const { namespace, gpus, listedImage, ...texts } = filled;
  const applied = configurations.filter(({ name }) => selected.configurations.has(name));
  const labels = Object.fromEntries(applied.flatMap((one) => Object.entries(one.labels)));
  const body = {
    image: listedImage,
    ...texts,
    gpus: Number(gpus),
    volumes: selected.mounts,
    labels,
  };
  return { name: 'notebook', query: { namespace }, body };
}

/** @param {Choices} choices */
export function notebookForm(choices) {
  const { namespace } = choices;
  if (selected?.namespace !== namespace)
    selected = { namespace, mounts: [], configurations: new Set() };

  const fields = [
    ...nameFields(namespace),
    ...imageFields(choices),
    inputField('gpus', 'GPUs', 'nvidia.com/gpu', { value: '0', type: 'number' }),
    inputField('cpus', 'CPUs', 'cpu', { value: '0.5', hint: 'It may use more if they are free.' }),
    inputField('memory', 'Memory', 'memory', { value: '1Gi' }),
    volumeField(choices),
    configurationField(choices),
    inputField('packages', 'Additional packages', 'packages', {
      hint: 'Optional, such as transformers, pandas==2.2',
    }),
    inputField('idleTimeout', 'Idle timeout', 'idle-timeout', { hint: 'Optional, such as 2h' }),
    inputField('queue', 'Queue', 'queue-name', { hint: 'Optional' }),
  ];
  const followNamespace = ({ target }) => {
    if (target.name === 'namespace') location.replace(withOptions({ namespace: target.value }));
  };
  return html`<div @change=${followNamespace}>
    ${form(fields, 'Create', (data) => request(choices, data))}
  </div>`;
}
