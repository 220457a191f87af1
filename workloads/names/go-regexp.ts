/**
 * Go's regular expressions, for options inherited from Weave Net 2. re2js does the matching. It
 * knows only the replacement templates of JavaScript and Java, so Go's are expanded here.
 * Source: pkg.go.dev/regexp, "Regexp.Expand", "Regexp.ReplaceAllString".
 */
import { createRequire } from 'node:module';
import type { Matcher, RE2JS } from 're2js';

/** The pattern and template that change nothing. Using them does not load re2js. */
export const IDENTITY = { pattern: '(.*)', template: '$1' } as const;

function compile(pattern: string): RE2JS {
  const re2js = createRequire(import.meta.url)('re2js') as typeof import('re2js');
  return re2js.RE2JS.compile(pattern);
}

/** Returns the pattern, or throws if it is not a valid Go regular expression. */
export function validateGoRegexp(pattern: string): string {
  if (pattern !== IDENTITY.pattern) compile(pattern);
  return pattern;
}

/**
 * Replaces all matches, like Go's `ReplaceAllString`. The template may refer to groups as `$1`,
 * `${1}`, `$name` or `${name}`.
 */
export function replaceAllGoStyle(text: string, pattern: string, template: string): string {
  if (pattern === IDENTITY.pattern && template === IDENTITY.template) return text;
  const matcher = compile(pattern).matcher(text);
  let result = '';
  let end = 0;
  while (matcher.find()) {
    // Go ignores an empty match that directly follows another match.
    if (end > 0 && matcher.end() === end) continue;
    result += text.slice(end, matcher.start()) + expand(template, matcher);
    end = matcher.end();
  }
  return result + text.slice(end);
}

const VARIABLE = /\$(?:\$|([\p{L}\p{Nd}_]+)|\{([\p{L}\p{Nd}_]+)\})/gu;

/** Expands a template. A group that does not exist or did not match expands to nothing. */
function expand(template: string, matcher: Matcher): string {
  return template.replace(VARIABLE, (_all, short?: string, braced?: string) => {
    const name = short ?? braced;
    if (name === undefined) return '$';
    if (!/^(0|[1-9]\d*)$/.test(name)) return matcher.getNamedGroups()[name] ?? '';
    return Number(name) <= matcher.groupCount() ? (matcher.group(Number(name)) ?? '') : '';
  });
}
