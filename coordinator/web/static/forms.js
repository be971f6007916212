// Forms that create an object, with the coordinator's errors beside their fields.
import { html } from './vendor/lit-html.js';
import { call, printable, redraw } from './connection.js';
import { sentence } from './format.js';
import { pageOf } from './route.js';

let problems = [];
let isSending = false;
/** The request whose warnings the user has seen. */
let warned;

addEventListener('hashchange', () => ([problems, warned] = [[], undefined]));

/** A request with warnings is carried out only when it is sent a second time. */
async function create({ name, query, body }) {
  const options = { method: 'POST', body: JSON.stringify(body) };
  const post = async (dryRun) => (await call(name, { ...query, dryRun }, options)).json();
  const preview = await post(true);
  const warnings = preview.objects?.[0].warnings ?? [];
  if (warnings.length && warned !== options.body) {
    warned = options.body;
    const listed = warnings.map((message) => ({ field: message.split(': ')[0], message }));
    return [
      ...listed,
      { field: '', message: 'Correct this, or submit the form again to continue.' },
    ];
  }
  const result = preview.problems ? preview : await post(false);
  if (result.objects) location.hash = pageOf(result.objects[0]);
  return result.problems ?? [];
}

async function send(request) {
  if (isSending) return;
  isSending = true;
  problems = await create(request).catch(({ message }) => [{ field: '', message }]);
  isSending = false;
  redraw();
}

const problemText = ({ field, message }) =>
  html`<small class="detail phase Failed" role="alert"
    >${sentence(printable(message.replace(`${field}: `, '')))}</small
  >`;

/**
 * @param {string} name
 * @param {string} title
 * @param {string} path
 * @param {{hint?: string, value?: string, type?: string, isRequired?: boolean}} options
 */
export function inputField(name, title, path, options) {
  const { hint, value = '', type = 'text', isRequired = Boolean(value) } = options;
  const control = html`<input
    name=${name}
    type=${type}
    min="0"
    value=${value}
    ?required=${isRequired}
  />`;
  return { title, path, hint, control };
}

/** @type {(namespace: string, name?: string) => object[]} */
export const nameFields = (namespace, name) => [
  inputField('name', 'Name', 'metadata.name', { value: name, isRequired: true }),
  inputField('namespace', 'Namespace', 'metadata.namespace', { value: namespace }),
];

/**
 * Each field has a `title`, a `hint`, a `control`, and the end of the `path` in the manifest whose
 * errors it shows, unless it `showsOwnErrors`. With `isGroup`, it has several labelled controls.
 * A hidden field is `null`, so that the others keep their places and what was typed into them.
 * `request` turns the form's data into the `name`, `query` and `body` of a call.
 */
export function form(fields, label, request) {
  const fieldOf = (problem) =>
    fields.find((field) => field?.path && problem.field.replace(/]$/, '').endsWith(field.path));
  const errors = (field) =>
    field?.showsOwnErrors
      ? null
      : problems.filter((problem) => fieldOf(problem) === field).map(problemText);
  const row = (field) => {
    if (!field) return null;
    const content = html`<span>${field.title}</span>
      <span>${field.control}<small class="detail">${field.hint}</small>${errors(field)}</span>`;
    return field.isGroup
      ? html`<div class="field" role="group" aria-label=${field.title}>${content}</div>`
      : html`<label class="field">${content}</label>`;
  };
  const submit = (event) => {
    event.preventDefault();
    send(request(new FormData(event.target)));
  };
  return html`<form class="fields" @submit=${submit}>
    ${fields.map(row)} ${errors(undefined)}
    <p class="actions"><button class="primary">${label}</button></p>
  </form>`;
}
