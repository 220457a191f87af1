/** Removes what editors, terminals and password managers add to the text that a user supplies. */

/** Format characters have no glyph. They include the byte-order mark and the zero-width space. */
const FORMAT_CHARACTERS = /\p{Cf}/gu;
/** The quotes of keyboards, and the typographic ones that word processors put in their place. */
const QUOTE = String.raw`["'\x60\u2018-\u201f]`;
const QUOTED = new RegExp(`^${QUOTE}(.*)${QUOTE}$`, 's');
const WRAPPING = new RegExp(String.raw`[\s\p{Cf}]|${QUOTE}`, 'gu');

/** Returns the text that a reader sees, without surrounding whitespace and quotes. */
export function toVisibleText(text: string): string {
  const visible = text.replace(FORMAT_CHARACTERS, '').replace(/\p{Zs}/gu, ' ');
  return visible.normalize().trim().replace(QUOTED, '$1').trim();
}

/**
 * Unwraps a token or a generated password. Their alphabet has neither whitespace nor quotes, so
 * these are removed everywhere, which also joins the lines of a secret that a terminal has wrapped.
 */
export const unwrapSecret = (text: string): string => text.replace(WRAPPING, '');

/**
 * Returns the variables without surrounding whitespace, such as the CR that a script from Windows
 * leaves. WEAVE_PASSWORD stays as it is, because whitespace may be part of a password.
 */
export const trimVariables = (env: Readonly<Record<string, string | undefined>>): typeof env =>
  Object.fromEntries(
    Object.entries(env).map(([name, value]) => [
      name,
      name === 'WEAVE_PASSWORD' ? value : value?.trim(),
    ]),
  );

/** Removes the CR that a script from Windows leaves on an argument, unless it is a password. */
export const trimArguments = (args: readonly string[]): string[] =>
  args.map((arg, at) =>
    /^--?password=/.test(arg) || /^--?password$/.test(args[at - 1] ?? '')
      ? arg
      : arg.replace(/\r$/, ''),
  );
