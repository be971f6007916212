// Numbers, times and states as people read them.
import { html } from './vendor/lit-html.js';
import { now } from './connection.js';
import { pageOf } from './route.js';

export const count = (n, one, many = `${one}s`) => `${n} ${n === 1 ? one : many}`;

export function duration(ms) {
  const seconds = Math.max(0, ms / 1000);
  if (seconds < 90) return `${Math.round(seconds)} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

export const age = (time) => duration(now() - time);

export const timeLeft = (time) => duration(time - now());

/** Four digits of a fraction. Anything else stays as it is. */
export function rounded(value) {
  const number = Number(value);
  return Number.isFinite(number) && !Number.isInteger(number)
    ? Number(number.toPrecision(4))
    : value;
}

/** Pipelines spell their states in capitals. */
export const phaseName = (name) =>
  /^[A-Z]+$/.test(name) ? name[0] + name.slice(1).toLowerCase() : name;

export const phase = (name) =>
  html`<span class="phase ${phaseName(name)}">${phaseName(name)}</span>`;

/** A message of the coordinator, which has commands in backquotes. */
export const sentence = (text) =>
  text?.split('`').map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

export const link = (object, text = object.name) => html`<a href=${pageOf(object)}>${text}</a>`;

/** Names with their values, without those that have none. */
export function facts(values, look = 'facts') {
  const known = Object.entries(values).filter(([, value]) => value || value === 0);
  const fact = ([name, value]) =>
    html`<div>
      <dt>${name}</dt>
      <dd>${value}</dd>
    </div>`;
  return known.length ? html`<dl class=${look}>${known.map(fact)}</dl>` : null;
}

/** A heading and its content, if there is something to show. */
export const section = (title, shown, content) =>
  shown
    ? html`<section>
        <h2>${title}</h2>
        ${content()}
      </section>`
    : null;

/** The top of a page: its answer, more about it, and what can be done. */
export function heading(answer, lead, actions) {
  document.title = `${answer} · Muster`;
  return html`<div class="head">
    <div>
      <h1>${answer}</h1>
      <p class="lead">${lead}</p>
    </div>
    <div class="actions">${actions}</div>
  </div>`;
}
