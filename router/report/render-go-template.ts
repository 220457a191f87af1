/**
 * Evaluates the templates of `weave report -f`. It supports the subset of Go's template syntax that
 * scripts use: fields, `json`, `len`, `range` and string literals. Source:
 * spec/weave-net-2/http-api.md 8.
 *
 * Any local user can submit a template, and evaluation blocks the event loop. A template can only
 * access fields of the current value, so its length bounds the amount of work.
 */
import { RequestError } from '../../lib/core/errors.ts';
import { isDictionaryObject, stringifyReportJson } from '../../lib/core/report-json.ts';

const MAX_TEMPLATE_CHARS = 4096;
const ACTION = /^\s*(?:(end)|("(?:[^"\\]|\\.)*")|(?:(json|len|range)\s+)?(\.|(?:\.\w+)+))\s*$/;

interface TemplateAction {
  readonly verb: 'print' | 'json' | 'len' | 'range';
  /** The field path, such as `.` or `.Router.Peers`. */
  readonly field: string;
  /**
   * For a `range` action, the template nodes between `{{range}}` and `{{end}}`. It is empty for
   * other actions.
   */
  readonly body: Node[];
}

type Node = string | TemplateAction;

/**
 * Evaluates a `weave report -f` template against the router's status report.
 * @param maxChars The limit on the output, which also limits the time that the template takes.
 * @throws {RequestError} With code `template-invalid` if the template cannot be evaluated. The
 *   message lists the supported syntax.
 */
export function renderReportTemplate(template: string, report: unknown, maxChars: number): string {
  if (template.length > MAX_TEMPLATE_CHARS) {
    throw templateError(`the template is longer than ${MAX_TEMPLATE_CHARS} characters`);
  }
  const output = { text: '', maxChars };
  run(parse(template), report, output);
  return output.text;
}

function templateError(why: string): RequestError {
  const known = '{{.A.B}}, {{json .A}}, {{len .A}}, {{range .A}}…{{end}} and {{"\\n"}}';
  const text = `template: ${why}. The supported syntax is ${known}. For anything else, use: weave report | jq .`;
  return new RequestError('template-invalid', text);
}

function parse(template: string): Node[] {
  const root: Node[] = [];
  /**
   * The node lists of the template and of each `{{range}}` that has not been closed yet. New nodes
   * are appended to the last list.
   */
  const blocks = [root];
  const [first = '', ...rest] = template.split('{{');
  root.push(first);
  for (const piece of rest) {
    const end = piece.indexOf('}}');
    if (end < 0) throw templateError(`{{${piece} has no closing }}`);
    const found = ACTION.exec(piece.slice(0, end));
    if (found === null) throw templateError(`unsupported action {{${piece.slice(0, end)}}}`);
    const [, isEnd, quoted, verb = 'print', field = ''] = found;
    if (isEnd !== undefined) blocks.pop();
    else if (quoted !== undefined) blocks.at(-1)?.push(parseStringLiteral(quoted));
    else {
      const action = { verb: verb as TemplateAction['verb'], field, body: [] };
      blocks.at(-1)?.push(action);
      if (verb === 'range') blocks.push(action.body);
    }
    if (blocks.length === 0) throw templateError('unexpected {{end}}');
    blocks.at(-1)?.push(piece.slice(end + 2));
  }
  if (blocks.length > 1) throw templateError('{{range}} has no matching {{end}}');
  return root;
}

function parseStringLiteral(quoted: string): string {
  try {
    return JSON.parse(quoted) as string;
  } catch {
    throw templateError(`invalid string literal ${quoted}`);
  }
}

function run(
  nodes: readonly Node[],
  value: unknown,
  output: { text: string; maxChars: number },
): void {
  for (const node of nodes) {
    if (typeof node === 'string') output.text += node;
    else {
      const found = valueAt(value, node.field);
      if (node.verb === 'range') {
        for (const item of itemsOf(found, node.field)) run(node.body, item, output);
      } else if (node.verb === 'json') output.text += stringifyReportJson(found);
      else if (node.verb === 'len') output.text += itemsOf(found, node.field).length;
      else output.text += plainText(found, node.field);
    }
    if (output.text.length > output.maxChars)
      throw templateError(`the output is longer than ${output.maxChars} characters`);
  }
}

function valueAt(value: unknown, field: string): unknown {
  let found = value;
  for (const name of field.split('.').filter((part) => part !== '')) {
    if (typeof found !== 'object' || found === null || !Object.hasOwn(found, name)) {
      throw templateError(`field ${field} does not exist`);
    }
    found = (found as Record<string, unknown>)[name];
  }
  return found;
}

/** Returns the elements of a list or map. Null counts as an empty list. */
function itemsOf(value: unknown, field: string): unknown[] {
  if (value === null || value === undefined) return [];
  if (Array.isArray(value)) return value;
  if (typeof value === 'object' && isDictionaryObject(value)) return Object.values(value);
  throw templateError(`${field} is not a list`);
}

/** Formats a value as Go's text/template does. */
function plainText(value: unknown, field: string): string {
  if (value === null || value === undefined) return '<no value>';
  if (Array.isArray(value)) {
    return `[${value.map((item) => plainText(item, field)).join(' ')}]`;
  }
  if (typeof value === 'object')
    throw templateError(`${field} is an object; use {{json ${field}}}`);
  return String(value);
}
