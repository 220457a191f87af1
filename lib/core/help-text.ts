/** Formats `--help` output as two wrapped columns, syntax and description. */

/** Column at which descriptions start. A wider entry in the first column gets its own line. */
const DESCRIPTION_COLUMN = 26;
const WIDTH = 100;

export function formatHelpTable(
  rows: readonly (readonly [typed: string, meaning: string])[],
): string {
  const indent = ' '.repeat(DESCRIPTION_COLUMN);
  return rows
    .map(([typed, meaning]) => {
      const lines = wrap(meaning, WIDTH - DESCRIPTION_COLUMN);
      const left = `  ${typed}`;
      const head =
        left.length > DESCRIPTION_COLUMN - 2
          ? `${left}\n${indent}`
          : left.padEnd(DESCRIPTION_COLUMN);
      return `${head}${lines.join(`\n${indent}`)}\n`;
    })
    .join('');
}

/** Wraps text to the given width. Words longer than the width are not broken. */
function wrap(text: string, width: number): string[] {
  const lines: string[] = [];
  let line = '';
  for (const word of text.split(' ')) {
    if (line !== '' && line.length + 1 + word.length > width) {
      lines.push(line);
      line = word;
    } else {
      line = line === '' ? word : `${line} ${word}`;
    }
  }
  return [...lines, line];
}
