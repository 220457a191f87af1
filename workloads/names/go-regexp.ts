/**
 * Emulates Go's regular expression and replacement syntax, for options inherited from Weave Net 2.
 * Source: pkg.go.dev/regexp/syntax; pkg.go.dev/regexp, "Regexp.Expand", "Regexp.ReplaceAllString".
 */

/**
 * Compiles a Go regular expression for use with `replaceAllGoStyle`.
 * @throws {SyntaxError} If the expression is invalid.
 */
export function parseGoRegexp(text: string): RegExp {
  const [, flags = '', rest = ''] = /^(?:\(\?([ims]+)\))?(.*)$/s.exec(text) ?? [];
  return new RegExp(rest.replaceAll('(?P<', '(?<'), `g${[...new Set(flags)].join('')}`);
}

/**
 * Replaces all matches, like Go's `ReplaceAllString`. The template may refer to groups as `$1`,
 * `${1}`, `$name` or `${name}`.
 */
export function replaceAllGoStyle(text: string, expression: RegExp, template: string): string {
  let result = '';
  let end = 0;
  for (const found of text.matchAll(expression)) {
    const isBehindAnother = found[0] === '' && found.index > 0 && found.index === end;
    if (isBehindAnother) continue;
    result += text.slice(end, found.index) + expand(template, found);
    end = found.index + found[0].length;
  }
  return result + text.slice(end);
}

const VARIABLE = /\$(?:(\$)|(\w+)|\{(\w+)\})/g;

function expand(template: string, found: RegExpMatchArray): string {
  return template.replace(VARIABLE, (_all, dollar?: string, short?: string, braced?: string) => {
    const name = short ?? braced ?? '';
    if (dollar !== undefined) return dollar;
    return (/^\d+$/.test(name) ? found[Number(name)] : found.groups?.[name]) ?? '';
  });
}
