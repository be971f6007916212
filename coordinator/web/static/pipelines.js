// Uploaded pipelines and schedules, and the form that starts a run.
import { html } from './vendor/lit-html.js';
import { askToConfirm, button, deleteButton } from './actions.js';
import { call, now, printable, redraw } from './connection.js';
import { editorLink, storedDrafts } from './drafts.js';
import {
  age,
  count,
  duration,
  facts,
  heading,
  link,
  phase,
  section,
  sentence,
  timeLeft,
} from './format.js';
import { form } from './forms.js';
import { graphView } from './graph.js';
import { NAME_COLUMN, NAMESPACE_COLUMN, objectList, table } from './lists.js';
import { runTable } from './results.js';
import { pageOf, route } from './route.js';
import { chooseFiles, onDrop, upload, uploadNotice } from './upload.js';

const TYPE_NAMES = {
  Double: 'number',
  Integer: 'integer',
  String: 'string',
  List: 'JSON list',
  Struct: 'JSON object',
};

const UTC_TIME = new Intl.DateTimeFormat('en-GB', {
  weekday: 'short',
  day: 'numeric',
  month: 'short',
  year: 'numeric',
  hour: '2-digit',
  minute: '2-digit',
  second: '2-digit',
  timeZone: 'UTC',
});

/** What the coordinator makes of the cron schedule: its next `times`, or a `problem`. */
let repeat = { text: '' };
/** The namespace to which the list of pipelines uploads a dropped file. */
let uploadNamespace;

addEventListener('hashchange', () => (repeat = { text: '' }));
onDrop(
  () => route().query.page === 'pipelines' && uploadNamespace,
  (files) => upload(files, uploadNamespace),
);

const timeList = (times) =>
  times.map(
    (time) =>
      html`<span class="detail" title="${new Date(time).toLocaleString('en-GB')} in your time zone"
        >${UTC_TIME.format(time).replace(/:00$/, '')} UTC</span
      >`,
  );

async function previewRepeat({ target }) {
  const text = target.value.trim();
  repeat = { ...repeat, text };
  const preview = text
    ? await call('times', { cron: text })
        .then((answer) => answer.json())
        .catch(({ message }) => ({ problem: message }))
    : {};
  if (repeat.text === text) repeat = { text, ...preview };
  redraw();
}

function repeatHint() {
  if (repeat.times?.length === 0) return 'No date matches this, so it would never run.';
  if (repeat.times)
    return html`<span class="next-times">Next runs: ${timeList(repeat.times)}</span>`;
  if (repeat.problem) return html`<span class="phase Failed">${printable(repeat.problem)}</span>`;
  return html`Optional. A crontab expression in UTC, such as <code>30 2 * * *</code> for 02:30 each
    day, creates a schedule instead of one run.`;
}

const asText = (value) =>
  typeof value === 'string' ? value : value === null ? '' : JSON.stringify(value);

function runRequest({ pipeline: { kind, namespace, name }, version, inputs }, data) {
  const entered = inputs.map((input) => [input, data.get(`parameters.${input.name}`)]);
  const changed = entered.filter(([input, text]) => text !== asText(input.default));
  const body = {
    title: data.get('title'),
    cron: data.get('cron')?.trim(),
    parameters: Object.fromEntries(changed.map(([input, text]) => [input.name, text])),
  };
  return { name: 'start', query: { kind, namespace, name, version }, body };
}

function parameterField(input) {
  const [name, text] = [`parameters.${input.name}`, asText(input.default)];
  const choices = input.type === 'Boolean' ? ['true', 'false'] : input.choices.map(asText);
  const option = (value) => html`<option ?selected=${value === text}>${value}</option>`;
  const hint = [TYPE_NAMES[input.type], input.isRequired && 'required', input.description];
  let control = html`<input name=${name} value=${text} ?required=${input.isRequired} />`;
  if (text.includes('\n')) control = html`<textarea name=${name} .defaultValue=${text}></textarea>`;
  if (choices.length) {
    control = html`<select name=${name} ?required=${input.isRequired}>
      ${[...new Set([text, ...choices])].map(option)}
    </select>`;
  }
  return { title: input.name, path: name, hint: hint.filter(Boolean).join(' · '), control };
}

function runForm(view) {
  const title = {
    title: 'Run name',
    path: 'spec.displayName',
    hint: 'Optional',
    control: html`<input name="title" />`,
  };
  const cron = {
    title: 'Cron schedule',
    path: 'spec.cron',
    hint: repeatHint(),
    showsOwnErrors: Boolean(repeat.problem),
    control: html`<input name="cron" autocomplete="off" @input=${previewRepeat} />`,
  };
  const fields = [...view.inputs.map(parameterField), title, ...(view.maySchedule ? [cron] : [])];
  return form(fields, 'Start', (data) => runRequest(view, data));
}

function versionChoice({ pipeline, versions, version }) {
  const choose = (event) => location.replace(`${pageOf(pipeline)}?version=${event.target.value}`);
  const option = ({ uid, name, title, created }) =>
    html`<option value=${uid} .selected=${uid === version}>
      ${title || name}, ${age(created)} old
    </option>`;
  return html`<p>
    <label
      >Version
      <select @change=${choose}>
        ${versions.map(option)}
      </select></label
    >
  </p>`;
}

/** Shows the graph, with the sections that are not `null` in a panel beside it. */
function graphWithPanel({ graph }, sections) {
  const steps = graph?.length ? graphView(graph) : null;
  if (!sections.some(Boolean)) return steps;
  return html`<div class="split run-steps">
    ${steps}
    <div class="panel">${sections}</div>
  </div>`;
}

const runSection = ({ runs, overlay }) => {
  const { filter, only, age } = route().options;
  return section('Runs', runs.total || filter || only || age, () => runTable(runs, overlay));
};

export function pipeline(view) {
  const { pipeline, versions, version, inputs, mayRun } = view;
  const description =
    versions.find((one) => one.uid === version)?.description || pipeline.description;
  return [
    heading(
      { name: pipeline.title || pipeline.name, note: count(versions.length, 'version') },
      description,
      [
        version && mayRun
          ? html`<a class="button" href=${editorLink({ ...pipeline, version })}>Edit</a>`
          : null,
        deleteButton(pipeline, 'All its versions are deleted. Its runs are kept.'),
      ],
    ),
    facts({
      Namespace: pipeline.namespace,
      User: pipeline.user,
      Uploaded: `${age(pipeline.created)} ago`,
    }),
    versions.length > 1 ? versionChoice(view) : null,
    graphWithPanel(view, [section('New run', inputs && mayRun, () => runForm(view))]),
    runSection(view),
  ];
}

const PIPELINE_COLUMNS = [
  NAME_COLUMN,
  NAMESPACE_COLUMN,
  { title: 'Age', cell: (one) => age(one.created), look: 'number' },
  { title: 'Description', cell: (one) => one.description || '–', look: 'long' },
];

function discardDraft({ key, title }) {
  askToConfirm({
    title: `Discard the draft "${printable(title)}"?`,
    text: 'Its unsaved changes are lost.',
    label: 'Discard',
    act: () => localStorage.removeItem(key),
  });
}

const DRAFT_COLUMNS = [
  {
    title: 'Draft',
    cell: (one) => html`<a href=${editorLink(one.source)}>${printable(one.title) || 'unnamed'}</a>`,
  },
  {
    title: 'Source',
    cell: ({ source }) =>
      source.kind &&
      html`${source.kind === 'Pipeline' ? 'the pipeline' : 'the run'} ${link(source)}`,
    look: 'long',
  },
  { title: 'Modified', cell: (one) => `${age(one.changed)} ago`, look: 'number' },
  {
    title: 'Actions',
    cell: (one) => html`<button @click=${() => discardDraft(one)}>Discard…</button>`,
    look: 'number',
  },
];

export function pipelines({ objects, user }) {
  uploadNamespace = user.submitsTo;
  const drafts = storedDrafts(user);
  const choose = () =>
    chooseFiles('.yaml,.yml,.json,.zip,.gz', (files) => upload(files, uploadNamespace));
  const buttons = html`<button @click=${choose}>Upload…</button>
    <a class="button primary" href="#/editor">New pipeline</a>`;
  const dropZone = html`<p class="drop-zone">
    Drop a compiled pipeline or a <code>component.yaml</code> here to upload it to
    ${uploadNamespace}. For Python, run <code>muster pipeline upload FILE</code>.
  </p>`;
  return [
    objectList(
      'Pipelines',
      PIPELINE_COLUMNS,
      objects,
      !uploadNamespace && 'No pipelines yet.',
      uploadNamespace && buttons,
    ),
    uploadNotice(),
    uploadNamespace ? dropZone : null,
    section('Unsaved drafts in this browser', drafts.length, () => table(DRAFT_COLUMNS, drafts)),
  ];
}

const trigger = ({ cron, interval }) =>
  cron ? html`<code>${cron}</code>` : `every ${duration(interval * 1000)}`;

const nextRun = ({ next }) => next && (next > now() ? `in ${timeLeft(next)}` : 'due');

function scheduleButtons(schedule) {
  const maySuspend = schedule.verbs.includes('patch') && schedule.phase !== 'Ended';
  return [
    maySuspend ? button(schedule.phase === 'Suspended' ? 'Resume' : 'Suspend', schedule) : null,
    deleteButton(
      schedule,
      'The runs that it has started are deleted with it, with their artifacts.',
    ),
  ];
}

export function schedule(view) {
  const { schedule, uploaded, parameters } = view;
  const note = schedule.phase === 'Active' && schedule.next && `next run ${nextRun(schedule)}`;
  return [
    heading(
      { name: schedule.title || schedule.name, state: schedule.phase, note },
      html`<span class="phase Failed">${sentence(schedule.detail)}</span>`,
      scheduleButtons(schedule),
    ),
    facts({
      Namespace: schedule.namespace,
      User: schedule.user,
      Pipeline: uploaded && link(uploaded, uploaded.title || uploaded.name),
      [schedule.cron ? 'Schedule (UTC)' : 'Schedule']: trigger(schedule),
      'End time': schedule.until && new Date(schedule.until).toLocaleString('en-GB'),
      'Runs started': schedule.started,
      'Max concurrent runs': schedule.concurrency,
      'Catch-up': schedule.catchesUp ? 'on' : 'off',
    }),
    graphWithPanel(view, [
      section('Next runs', view.nextTimes.length, () => timeList(view.nextTimes)),
      section('Parameters', Object.keys(parameters).length, () => facts(parameters, 'pairs')),
    ]),
    runSection(view),
  ];
}

const lastRun = ({ lastRun: run }) =>
  run ? [link(run, phase(run.phase)), html` <small>${age(run.created)} ago</small>`] : '–';

const SCHEDULE_COLUMNS = [
  NAME_COLUMN,
  NAMESPACE_COLUMN,
  { title: 'Schedule', cell: trigger, look: 'wide' },
  {
    title: 'Next run',
    cell: (one) =>
      html`${nextRun(one) ?? phase(one.phase)}<small class="detail phase Failed"
          >${one.detail}</small
        >`,
  },
  { title: 'Last run', cell: lastRun },
  { title: 'Runs', cell: (one) => one.started, look: 'number wide' },
];

export const schedules = (view) =>
  objectList(
    'Schedules',
    SCHEDULE_COLUMNS,
    view.objects,
    'No schedules yet. Create one from the page of a pipeline.',
  );
