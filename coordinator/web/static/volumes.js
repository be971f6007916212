// Volumes: their list, the form that creates one, and the page of one with its files.
import { html } from './vendor/lit-html.js';
import { fileSection } from './files.js';
import { age, command, facts, fileSize, heading, link, section } from './format.js';
import { form, inputField, nameFields } from './forms.js';
import {
  CREATED_COLUMN,
  NAME_COLUMN,
  NAMESPACE_COLUMN,
  STATE_COLUMN,
  objectList,
} from './lists.js';

/** @typedef {Record<string, any>} Volume */

const NOTES = {
  Released:
    'The claim was deleted, but its files remain. Create a volume with this name to use them.',
  Lost: 'No node has the files any more.',
};

/** @param {Volume} volume */
const used = (volume) => (volume.bytes === null ? null : fileSize(volume.bytes));
/** @param {Volume} volume */
const nodes = (volume) => volume.nodes.map((node) => node || 'shared storage').join(', ');

const COLUMNS = [
  NAME_COLUMN,
  STATE_COLUMN,
  { title: 'Used', cell: used, look: 'number' },
  { title: 'Requested', cell: (one) => one.requested, look: 'number wide' },
  { title: 'Nodes', cell: nodes, look: 'wide' },
  NAMESPACE_COLUMN,
  { ...CREATED_COLUMN, sort: undefined },
];

/** @param {FormData} data */
function request(data) {
  const { name, namespace, size } = Object.fromEntries(data);
  const spec = { accessModes: ['ReadWriteMany'], resources: { requests: { storage: size } } };
  const body = { apiVersion: 'v1', kind: 'PersistentVolumeClaim', metadata: { name }, spec };
  return { name: 'submit', query: { namespace }, body };
}

/** @param {string} namespace */
function creationForm(namespace) {
  const hint = 'A volume is a directory on a node, so this size is not enforced.';
  const size = inputField('size', 'Size', 'storage', { value: '10Gi', hint });
  return form([...nameFields(namespace), size], 'Create', request);
}

/** @param {{objects: any, user: {submitsTo?: string}}} view */
export const volumes = ({ objects, user }) => [
  objectList('Volumes', COLUMNS, objects, 'No volumes yet.'),
  section('New volume', user.submitsTo, () => creationForm(user.submitsTo)),
];

/** @param {{volume: Volume, job?: any, seesFiles: boolean}} view */
export function volume({ volume, job, seesFiles }) {
  const { kind, namespace, name, phase } = volume;
  const isUsed = volume.nodes.length > 0;
  // The node creates the directory while the first job that mounts it starts.
  const isBeingCreated = volume.bytes === null && job?.phase === 'Starting';
  const placeholder = isBeingCreated
    ? `The files are listed once "${job.name}" has started.`
    : 'No files yet. Mount this volume in a notebook or a job.';
  const commands = {
    Mount: command(`muster run -n ${namespace} --volume ${name}:/data -- COMMAND`),
    Copy: isUsed && command(`muster cp -n ${namespace} pvc://${name} .`),
    'Delete files': isUsed && command(`muster disk delete -n ${namespace} claim/${name}`),
    'Delete claim': volume.created && command(`muster delete -n ${namespace} pvc/${name}`),
  };
  return [
    heading({ name, state: phase }, NOTES[phase]),
    facts({
      Namespace: namespace,
      Used: used(volume),
      Requested: volume.requested,
      Nodes: nodes(volume),
      'Mounted by': job && link(job),
      Created: volume.created && `${age(volume.created)} ago`,
    }),
    isUsed && !isBeingCreated
      ? fileSection({ kind, namespace, name }, seesFiles)
      : html`<p class="empty">${placeholder}</p>`,
    section('Commands', seesFiles, () => facts(commands, 'pairs')),
  ];
}
