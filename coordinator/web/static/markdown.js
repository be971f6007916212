// Renders the common parts of Markdown: headings, lists, tables, code and emphasis. Markup, links
// and images stay text, so a report can neither run nor load anything.
import { html } from './vendor/lit-html.js';

const SPANS = /(`[^`]+`|\*\*[^*]+\*\*|\*[^*\s][^*]*\*)/;
const HEADING = /^(#{1,6}) +(.*)/;
const ITEM = /^\s*([-*+]|\d+\.) +(.*)/;

function inline(text) {
  return text.split(SPANS).map((part, index) => {
    if (index % 2 === 0) return part;
    if (part.startsWith('`')) return html`<code>${part.slice(1, -1)}</code>`;
    return part.startsWith('**')
      ? html`<b>${part.slice(2, -2)}</b>`
      : html`<i>${part.slice(1, -1)}</i>`;
  });
}

function table(lines) {
  const [head, ...rows] = lines
    .filter((line, index) => !index || /[^\s|:-]/.test(line))
    .map((line) =>
      line
        .trim()
        .replace(/^\||\|$/g, '')
        .split('|')
        .map(inline),
    );
  const row = (cells) =>
    html`<tr>
      ${cells.map((cell) => html`<td>${cell}</td>`)}
    </tr>`;
  return html`<table>
    <tbody>
      ${[head.map((cell) => html`<b>${cell}</b>`), ...rows].map(row)}
    </tbody>
  </table>`;
}

function item(line) {
  const [, mark, text] = line.match(ITEM);
  return html`<li>${/\d/.test(mark) ? mark : '•'} ${inline(text)}</li>`;
}

const BLOCKS = {
  code: (lines) => html`<pre>${lines.join('\n')}</pre>`,
  heading: (lines) =>
    lines
      .map((line) => line.match(HEADING))
      .map(([, marks, text]) => html`<p class="title level-${marks.length}">${inline(text)}</p>`),
  list: (lines) =>
    html`<ul>
      ${lines.map(item)}
    </ul>`,
  table,
  paragraph: (lines) => html`<p>${inline(lines.join(' '))}</p>`,
  blank: () => null,
};

function kindOf(line) {
  if (HEADING.test(line)) return 'heading';
  if (ITEM.test(line)) return 'list';
  if (line.trimStart().startsWith('|')) return 'table';
  return line.trim() ? 'paragraph' : 'blank';
}

export function markdown(text) {
  const blocks = [];
  let isCode = false;
  for (const line of text.split('\n')) {
    const isFence = line.startsWith('```');
    if (isFence) isCode = !isCode;
    const kind = isFence ? 'blank' : isCode ? 'code' : kindOf(line);
    if (blocks.at(-1)?.kind !== kind) blocks.push({ kind, lines: [] });
    blocks.at(-1).lines.push(line);
  }
  return blocks.map(({ kind, lines }) => BLOCKS[kind](lines));
}
