// Notebooks: their list, and the page of one.
import { html } from './vendor/lit-html.js';
import { button, deleteButton, showError } from './actions.js';
import { call, isRemote, now } from './connection.js';
import { age, facts, heading, link, section, sentence } from './format.js';
import {
  NAME_COLUMN,
  NAMESPACE_COLUMN,
  STATE_COLUMN,
  USER_COLUMN,
  actionsColumn,
  eventList,
  objectList,
} from './lists.js';
import { logView } from './log.js';
import { notebookForm } from './notebook-form.js';
import { notebookUrl } from './notebook-link.js';

async function loopbackUrl({ kind, namespace, name }) {
  const answer = await call('open', { kind, namespace, name }, { method: 'POST' });
  const { host, target } = await answer.json();
  const port = answer.headers.get('muster-notebook-port');
  const command = kind === 'Notebook' ? `notebook open ${name}` : `tensorboard tensorboard/${name}`;
  const advice = `Run \`muster ${command} -n ${namespace}\` instead.`;
  if (!port) throw new Error(`The gateway does not listen on this machine's loopback. ${advice}`);
  return `http://${host}:${port}${target}`;
}

async function open(notebook) {
  const { namespace, name, path = `/notebook/${namespace}/${name}/` } = notebook;
  try {
    const url = isRemote ? notebookUrl(path) : loopbackUrl(notebook);
    window.open(await url, '_blank', 'noopener');
  } catch (error) {
    showError(`Cannot open "${name}"`, error);
  }
}

/** Opens a notebook or a TensorBoard in a new tab. */
export const openButton = (server) =>
  server.phase === 'Ready' && server.verbs.includes('patch')
    ? html`<button class="primary" @click=${() => open(server)}>Open</button>`
    : null;

function buttons(notebook) {
  if (!notebook.verbs.includes('patch')) return null;
  const loss = 'Its kernels stop and lose their variables. Its files are kept.';
  if (notebook.isStopped) return [button('Start', notebook)];
  return [openButton(notebook), button('Stop', notebook, { loss })];
}

/** Only the pod says why it waits, and how far its environment is built. */
export function serverDetail({ phase, detail, job }) {
  if (phase.startsWith('Stop')) return null;
  return sentence((['Waiting', 'Starting'].includes(phase) && job?.detail) || detail || null);
}

/** Only notebooks with GPUs or an idle timeout are asked for their activity, once a minute. */
const MAX_CHECK_AGE = 180_000;

const lastActive = ({ active, checked }) =>
  active && now() - checked < MAX_CHECK_AGE ? `${age(active)} ago` : null;

const COLUMNS = [
  NAME_COLUMN,
  STATE_COLUMN,
  { title: 'GPUs', cell: (one) => one.requestedGpus || null, look: 'number wide' },
  { title: 'Node', cell: (one) => one.node, look: 'wide' },
  { title: 'Last activity', cell: lastActive, look: 'number wide' },
  USER_COLUMN,
  NAMESPACE_COLUMN,
  { title: 'Details', cell: serverDetail, look: 'long soft wide' },
  actionsColumn(buttons),
];

export const notebooks = ({ objects, choices }) => [
  objectList('Notebooks', COLUMNS, objects, 'No notebooks yet.'),
  section('New notebook', choices, () => notebookForm(choices)),
];

export function notebook({ notebook, log, events }) {
  const { job } = notebook;
  return [
    heading({ name: notebook.name, state: notebook.phase }, serverDetail(notebook), [
      buttons(notebook),
      deleteButton(notebook, 'Its kernels stop. Its volumes are kept.'),
    ]),
    facts({
      Namespace: notebook.namespace,
      User: notebook.user,
      Node: notebook.node,
      GPUs: notebook.requestedGpus || null,
      'GPUs busy': Number.isFinite(job?.busy) && `${job.busy} %`,
      'Last activity': lastActive(notebook),
      Pod: job && link(job),
    }),
    facts({ Image: notebook.image }, 'inline'),
    section('Log', log, () => logView(log, job.phase)),
    section('Events', events.length, () => eventList(events)),
  ];
}
