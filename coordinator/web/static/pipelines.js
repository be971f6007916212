// Uploaded pipelines and schedules, and the form that starts a run.
import { html } from './vendor/lit-html.js';
import { button, deleteButton } from './actions.js';
import { now } from './connection.js';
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
import { NAME_COLUMN, NAMESPACE_COLUMN, objectList, pager, runTable } from './lists.js';
import { pageOf } from './route.js';

const TYPE_NAMES = {
  Double: 'number',
  Integer: 'integer',
  String: 'text',
  List: 'list in JSON',
  Struct: 'object in JSON',
};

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
    title: 'Name of the run',
    path: 'spec.displayName',
    hint: 'Optional',
    control: html`<input name="title" />`,
  };
  const cron = {
    title: 'Repeat',
    path: 'spec.cron',
    hint: html`Optional. A cron expression in UTC, such as <code>0 0 3 * * *</code> for 03:00 each
      day, creates a schedule instead of one run.`,
    control: html`<input name="cron" />`,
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

const stepSection = ({ graph }) => section('Steps', graph?.length, () => graphView(graph));

const runSection = ({ runs }) =>
  section('Runs', runs.total, () => [runTable(runs.rows), pager(runs)]);

export function pipeline(view) {
  const { pipeline, versions, version, inputs, mayRun } = view;
  const description =
    versions.find((one) => one.uid === version)?.description || pipeline.description;
  return [
    heading(
      `${pipeline.title || pipeline.name} has ${count(versions.length, 'version')}`,
      description,
      deleteButton(pipeline, 'All its versions are deleted. Its runs stay.'),
    ),
    facts({
      Namespace: pipeline.namespace,
      User: pipeline.user,
      Uploaded: `${age(pipeline.created)} ago`,
    }),
    versions.length > 1 ? versionChoice(view) : null,
    stepSection(view),
    section('Start a run', inputs && mayRun, () => runForm(view)),
    runSection(view),
  ];
}

const PIPELINE_COLUMNS = [
  NAME_COLUMN,
  NAMESPACE_COLUMN,
  { title: 'Age', cell: (one) => age(one.created), look: 'number' },
  { title: 'Description', cell: (one) => one.description || '–', look: 'long' },
];

export const pipelines = (view) => objectList('uploaded pipeline', PIPELINE_COLUMNS, view.objects);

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
  const answers = {
    Active: schedule.next > now() ? `runs next in ${timeLeft(schedule.next)}` : 'has a run due',
    Suspended: 'is suspended',
    Ended: 'has ended',
  };
  return [
    heading(
      `${schedule.title || schedule.name} ${answers[schedule.phase]}`,
      html`<span class="phase Failed">${sentence(schedule.detail)}</span>`,
      scheduleButtons(schedule),
    ),
    facts({
      Namespace: schedule.namespace,
      User: schedule.user,
      Pipeline: uploaded && link(uploaded, uploaded.title || uploaded.name),
      [schedule.cron ? 'Schedule (UTC)' : 'Schedule']: trigger(schedule),
      Until: schedule.until && new Date(schedule.until).toLocaleString('en-GB'),
      'Runs started': schedule.started,
      'At once': `up to ${schedule.concurrency}`,
      'Missed times': schedule.catchesUp ? 'caught up' : 'skipped',
    }),
    runSection(view),
    section('Parameters', Object.keys(parameters).length, () => facts(parameters, 'pairs')),
    stepSection(view),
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

export const schedules = (view) => objectList('schedule', SCHEDULE_COLUMNS, view.objects);
