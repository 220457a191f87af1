/**
 * Parses and formats the text file of `weave allow --file`. Each line holds the arguments of one
 * `weave allow` command, and `#` starts a comment:
 *
 *   web     db:5432     # Only the web servers may use the database.
 *   nobody  vault
 */
import { RequestError } from '../../lib/core/errors.js';
import { escapeUnprintable, truncateForErrorMessage } from '../../lib/core/truncate-and-escape.js';
import { type AllowRule, formatCanonicalRule, formatRuleArguments, MAX_RULES } from './rule.js';

const HEADER = '# Access rules for Weave Net. Each line has the form: FROM TO[:PORT]';
const MAX_REPORTED_ERRORS = 10;

/**
 * Returns the distinct rules in a file.
 * @param parse Parses the two fields of a line, and throws a `RequestError` if they are invalid.
 * @throws {RequestError} With code `rule-invalid`. The message lists the invalid lines by number.
 */
export function parseRuleFile(
  text: string,
  parse: (from: string, to: string) => AllowRule,
): AllowRule[] {
  const rules = new Map<string, AllowRule>();
  const errors: string[] = [];
  for (const [index, line] of text.split(/\r\n|\r|\n/).entries()) {
    const content = line.replace(/#.*/s, '').trim();
    if (content === '') continue;
    try {
      const rule = parse(...splitFields(content));
      rules.set(formatCanonicalRule(rule), rule);
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
      errors.push(`  line ${index + 1}: ${escapeUnprintable(error.message)}`);
    }
  }
  if (errors.length > 0) {
    const omitted = errors.length - MAX_REPORTED_ERRORS;
    const lines = [
      'the rule file is invalid, so nothing was changed:',
      ...errors.slice(0, MAX_REPORTED_ERRORS),
      ...(omitted > 0 ? [`  and ${omitted} more`] : []),
    ];
    throw new RequestError('rule-invalid', lines.join('\n'));
  }
  if (rules.size > MAX_RULES) {
    const problem = `the file has ${rules.size} rules, but the limit is ${MAX_RULES}`;
    throw new RequestError('rule-invalid', problem);
  }
  return [...rules.values()];
}

/**
 * Splits a line of the rule file into source and target. Single quotes around the target are
 * removed, so that arguments can be pasted from a shell command.
 */
function splitFields(content: string): [from: string, to: string] {
  const [, from, to] = /^(\S+)\s+(\S+)$/.exec(content) ?? [];
  if (from !== undefined && to !== undefined) return [from, to.replace(/^'(.*)'$/, '$1')];
  const problem = `expected FROM TO[:PORT], got "${truncateForErrorMessage(content)}"`;
  throw new RequestError('rule-invalid', problem);
}

/**
 * Formats a rule as a line of the rule file, or as unquoted arguments of `weave allow`. The
 * overlay's DNS domain is appended to names that contain a dot, so that they are not rejected as
 * external hostnames while nothing has them.
 * @param domain The network's DNS domain, which ends with a dot.
 */
export function formatRuleFileLine(rule: AllowRule, domain: string): string {
  const qualify = (name: string): string =>
    isDottedName(name) ? `${name}.${domain}`.replace(/\.+$/, '') : name;
  const qualified = { ...rule, from: qualify(rule.from), to: qualify(rule.to) };
  return formatRuleArguments(qualified).replaceAll("'", '');
}

export const formatRuleFile = (rules: readonly AllowRule[], domain: string): string =>
  [HEADER, ...rules.map((rule) => formatRuleFileLine(rule, domain)), ''].join('\n');

/**
 * Returns whether a rule's source or target is a DNS name that contains a dot, such as `db.prod`.
 */
export const isDottedName = (endpoint: string): boolean =>
  endpoint.includes('.') && !endpoint.includes('/');
