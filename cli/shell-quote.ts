/** Quotes the words of the shell commands that `weave` prints. */

/** Quotes a value so that a shell can safely evaluate it. */
export const shellQuote = (text: string): string =>
  /^[\w.:/@=,-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
