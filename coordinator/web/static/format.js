// Formats numbers, times and states for display.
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

/** Formats the time from `started` to `ended`, or until now, in two units. */
export function took(times) {
  if (!times?.started) return null;
  const ms = Math.max(0, (times.ended ?? now()) - times.started);
  const [seconds, minutes, hours] = [1e3, 6e4, 36e5].map((unit) => Math.floor(ms / unit));
  if (!minutes) return seconds ? `${seconds} s` : '< 1 s';
  if (!hours) return `${minutes} min ${seconds % 60} s`;
  return hours < 48
    ? `${hours} h ${minutes % 60} min`
    : `${Math.floor(hours / 24)} days ${hours % 24} h`;
}

/** Formats the size of files in the units of the command line. */
export function fileSize(size) {
  const power = Math.min(4, Math.floor(Math.log10(size || 1) / 3));
  const amount = size / 1000 ** power;
  return `${amount.toFixed(power && amount < 10 ? 1 : 0)} ${['B', 'kB', 'MB', 'GB', 'TB'][power]}`;
}

/** Formats an amount of memory. */
export function bytes(size) {
  const power = Math.min(4, Math.floor(Math.log2(size || 1) / 10));
  const amount = size / 1024 ** power;
  return `${amount.toFixed(power && amount < 10 ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

export const age = (time) => duration(now() - time);

export const timeLeft = (time) => duration(time - now());

/** Rounds a fractional number to four digits. Other values are returned unchanged. */
export function rounded(value) {
  const number = Number(value);
  return Number.isFinite(number) && !Number.isInteger(number)
    ? Number(number.toPrecision(4))
    : value;
}

/**
 * Formats a number with four significant digits, and all digits before the point. Short texts stay
 * as they were written, because a parameter such as `3.10` may be no number.
 */
export function number(value) {
  const text = String(value ?? '');
  const isDecimal = /^-?\d*\.\d+(e[-+]?\d+)?$|^-?\d+e[-+]?\d+$/i.test(text);
  if (!isDecimal || (typeof value === 'string' && text.length <= 6)) return text;
  const amount = Number(text);
  const size = Math.abs(amount);
  if (!Number.isFinite(amount)) return text;
  if (size >= 1e9 || (size && size < 1e-4)) return Number(amount.toPrecision(4)).toExponential();
  return String(size >= 1000 ? Math.round(amount) : Number(amount.toPrecision(4)));
}

/** Renders a rounded number, with all its digits in a tooltip. */
export function figure(value) {
  const text = number(value);
  return text === String(value ?? '') ? text : html`<span title=${value}>${text}</span>`;
}

const SUFFIXES = { m: 1e-3, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15 };

/** Formats an amount of a resource, given as a number or as a quantity such as `3584Mi`. */
export function quantity(resource, value) {
  const [, digits, prefix, binary] = String(value).match(/^([\d.]+)([mkKMGTP]?)(i?)$/) ?? [];
  if (!digits) return String(value);
  const factor = binary ? 1024 ** ('KMGTP'.indexOf(prefix) + 1) : (SUFFIXES[prefix] ?? 1);
  return /memory|storage|hugepages/.test(resource)
    ? bytes(digits * factor)
    : number(digits * factor);
}

export const usedOf = (resource, { used, limit }) =>
  `${quantity(resource, used)} of ${quantity(resource, limit)}`;

/** Pipelines spell their states in capitals. */
export const phaseName = (name) =>
  /^[A-Z]+$/.test(name) ? name[0] + name.slice(1).toLowerCase() : name;

export const phase = (name) =>
  html`<span class="phase dotted ${phaseName(name)}">${phaseName(name)}</span>`;

/** Renders a message from the coordinator, in which commands are in backquotes. */
export const sentence = (text) =>
  text?.split('`').map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

export const link = (object, text = object.name) => html`<a href=${pageOf(object)}>${text}</a>`;

/** Renders name and value pairs, skipping names without a value. */
export function facts(values, look = 'facts') {
  const known = Object.entries(values).filter(([, value]) => value || value === 0);
  const fact = ([name, value]) =>
    html`<div>
      <dt>${name}</dt>
      <dd>${value}</dd>
    </div>`;
  return known.length ? html`<dl class=${look}>${known.map(fact)}</dl>` : null;
}

/** Renders a part of a whole as a bar with a text, which is its percentage by default. */
export function meter(part, whole, text = `${Math.round((100 * part) / (whole || 1))} %`) {
  const percent = Math.min(100, (100 * part) / (whole || part || 1));
  return html`<div class="meter"><i .style=${`--part: ${percent}%`}></i><span>${text}</span></div>`;
}

/** A heading and its content, if there is something to show. */
export const section = (title, shown, content) =>
  shown
    ? html`<section>
        <h2>${title}</h2>
        ${content()}
      </section>`
    : null;

/** Renders a command line or another literal value, if there is one. */
export const command = (text) => text && html`<code class="command">${text}</code>`;

export const warningList = (warnings) =>
  warnings?.map((text) => html`<p class="notice Waiting">${sentence(text)}</p>`);

/**
 * Renders the top of a page: its title, a lead text and the action buttons.
 * @param {string | {name: string, state?: string, note?: unknown}} title A noun or a name.
 * @param {unknown} [lead]
 * @param {unknown} [actions]
 */
export function heading(title, lead, actions) {
  const { name, state, note } = typeof title === 'string' ? { name: title } : title;
  document.title = [name, state && phaseName(state), 'Muster'].filter(Boolean).join(' · ');
  const extras = [state && phase(state), note].filter(Boolean);
  return html`<div class="head">
    <div>
      <h1>${name}${extras.map((extra) => html` <small>${extra}</small>`)}</h1>
      <p class="lead">${lead}</p>
    </div>
    <div class="actions">${actions}</div>
  </div>`;
}
