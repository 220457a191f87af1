/**
 * Templates of `weave report -f`: the part of Go's syntax that scripts use, i.e. fields, `json`,
 * `len`, `range` and texts in quotes. Source: docs/reference/http-api.md 8 lists them.
 *
 * Every user of the host may send templates, and the router does nothing else while one runs. A
 * template only reaches what is below the value in hand, so its length bounds the work.
 */
import { RequestError } from '../../core/errors.js';
import { isMap, reportJson } from '../../core/exact-json.js';

const MAX_TEMPLATE_CHARS = 4096;
const MAX_OUTPUT_CHARS = 16 * 1024 * 1024;
const ACTION = /^\s*(?:(end)|("(?:[^"\\]|\\.)*")|(?:(json|len|range)\s+)?(\.|(?:\.\w+)+))\s*$/;

interface Action {
  readonly verb: 'print' | 'json' | 'len' | 'range';
  /** `.` or `.Router.Peers`. */
  readonly field: string;
  /** Of `range`, up to its `end`. */
  readonly body: Node[];
}

type Node = string | Action;

/** @throws {RequestError} `template-invalid`, with what to use instead. */
export function runTemplate(template: string, report: unknown): string {
  if (template.length > MAX_TEMPLATE_CHARS) {
    throw refusal(`it is longer than ${MAX_TEMPLATE_CHARS} characters`);
  }
  const output = { text: '' };
  run(parse(template), report, output);
  return output.text;
}

function refusal(why: string): RequestError {
  const known = '{{.A.B}}, {{json .A}}, {{len .A}}, {{range .A}}…{{end}} and {{"\\n"}}';
  const text = `template: ${why}. Templates may have ${known}. For all else: weave report | jq .`;
  return new RequestError('template-invalid', text);
}

function parse(template: string): Node[] {
  const root: Node[] = [];
  /** Innermost last. */
  const blocks = [root];
  const [first = '', ...rest] = template.split('{{');
  root.push(first);
  for (const piece of rest) {
    const end = piece.indexOf('}}');
    if (end < 0) throw refusal(`{{${piece} has no }}`);
    const found = ACTION.exec(piece.slice(0, end));
    if (found === null) throw refusal(`{{${piece.slice(0, end)}}} is unknown`);
    const [, isEnd, quoted, verb = 'print', field = ''] = found;
    if (isEnd !== undefined) blocks.pop();
    else if (quoted !== undefined) blocks.at(-1)?.push(textIn(quoted));
    else {
      const action = { verb: verb as Action['verb'], field, body: [] };
      blocks.at(-1)?.push(action);
      if (verb === 'range') blocks.push(action.body);
    }
    if (blocks.length === 0) throw refusal('there is an {{end}} too many');
    blocks.at(-1)?.push(piece.slice(end + 2));
  }
  if (blocks.length > 1) throw refusal('{{range}} has no {{end}}');
  return root;
}

function textIn(quoted: string): string {
  try {
    return JSON.parse(quoted) as string;
  } catch {
    throw refusal(`${quoted} is no text`);
  }
}

function run(nodes: readonly Node[], value: unknown, output: { text: string }): void {
  for (const node of nodes) {
    if (typeof node === 'string') output.text += node;
    else {
      const found = valueAt(value, node.field);
      if (node.verb === 'range') {
        for (const item of itemsOf(found, node.field)) run(node.body, item, output);
      } else if (node.verb === 'json') output.text += reportJson(found);
      else if (node.verb === 'len') output.text += itemsOf(found, node.field).length;
      else output.text += plainText(found, node.field);
    }
    if (output.text.length > MAX_OUTPUT_CHARS) throw refusal('its output is too long');
  }
}

function valueAt(value: unknown, field: string): unknown {
  let found = value;
  for (const name of field.split('.').filter((part) => part !== '')) {
    if (typeof found !== 'object' || found === null || !Object.hasOwn(found, name)) {
      throw refusal(`there is no ${field}`);
    }
    found = (found as Record<string, unknown>)[name];
  }
  return found;
}

/** An empty list may be null. */
function itemsOf(value: unknown, field: string): unknown[] {
  if (value === null || value === undefined) return [];
  if (Array.isArray(value)) return value;
  if (typeof value === 'object' && isMap(value)) return Object.values(value);
  throw refusal(`${field} is no list`);
}

/** As Go prints it. */
function plainText(value: unknown, field: string): string {
  if (value === null || value === undefined) return '<no value>';
  if (Array.isArray(value)) {
    return `[${value.map((item) => plainText(item, field)).join(' ')}]`;
  }
  if (typeof value === 'object') throw refusal(`${field} has fields, use {{json ${field}}}`);
  return String(value);
}
