// TensorBoards: their list, the form that creates one, and the page of one.
import { deleteButton } from './actions.js';
import { age, command, facts, heading, link, section } from './format.js';
import { form, inputField, nameFields } from './forms.js';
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
import { openButton, serverDetail } from './notebook.js';
import { route } from './route.js';

/** @param {Record<string, any>} board */
const buttons = (board) => [
  openButton(board),
  deleteButton(board, 'The server stops. The event files are kept.'),
];

const COLUMNS = [
  NAME_COLUMN,
  STATE_COLUMN,
  { title: 'Logs path', cell: (one) => one.logs, look: 'wide' },
  USER_COLUMN,
  NAMESPACE_COLUMN,
  { title: 'Details', cell: serverDetail, look: 'long soft wide' },
  actionsColumn(buttons),
];

/** @param {FormData} data */
function request(data) {
  const { name, namespace, logspath } = Object.fromEntries(data);
  const apiVersion = 'tensorboard.kubeflow.org/v1alpha1';
  const body = { apiVersion, kind: 'Tensorboard', metadata: { name }, spec: { logspath } };
  return { name: 'submit', query: { namespace }, body };
}

/** @param {string} ownNamespace */
function creationForm(ownNamespace) {
  const { job, namespace = ownNamespace } = route().options;
  const logs = inputField('logspath', 'Logs path', 'spec.logspath', {
    value: job && `job://${job}/`,
    isRequired: true,
    hint: 'job://JOB/PATH, pvc://VOLUME/PATH, s3://BUCKET/PATH or gs://BUCKET/PATH',
  });
  return form([...nameFields(namespace, job?.replaceAll('.', '-')), logs], 'Create', request);
}

/** @param {{objects: any, user: {submitsTo?: string}}} view */
export function tensorboards({ objects, user }) {
  if (route().options.job && user.submitsTo) {
    return [
      heading('New TensorBoard', 'It runs until you delete it.'),
      creationForm(user.submitsTo),
    ];
  }
  return [
    objectList('TensorBoards', COLUMNS, objects, 'No TensorBoards yet.'),
    section('New TensorBoard', user.submitsTo, () => creationForm(user.submitsTo)),
  ];
}

/** @param {{tensorboard: any, log?: any, events: any[]}} view */
export const tensorboard = ({ tensorboard: board, log, events }) => [
  heading({ name: board.name, state: board.phase }, serverDetail(board), buttons(board)),
  facts({
    Namespace: board.namespace,
    User: board.user,
    Created: `${age(board.created)} ago`,
    Pod: board.job && link(board.job),
  }),
  facts({ 'Logs path': command(board.logs) }, 'inline'),
  section('Log', log, () => logView(log, board.job.phase)),
  section('Events', events.length, () => eventList(events)),
];
