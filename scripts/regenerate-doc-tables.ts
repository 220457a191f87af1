/**
 * `npm run docs`: generates the command and option tables in docs/ from the `--help` texts. Each
 * table goes between `<!-- commands: GROUP -->`, `<!-- options: GROUP -->` or
 * `<!-- results: all -->`, and `<!-- end -->`.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { pathToFileURL } from 'node:url';
import { commandName } from '../cli/command-interface.js';
import { COMMAND_GROUPS, COMMANDS } from '../cli/command-list.js';
import { describeAllCommands } from '../cli/describe-command.js';
import { listDocumentPaths } from '../deploy/package/document-paths.js';
import { optionGroups } from '../router/options/option-table.js';

const TABLE = /<!-- (commands|options|results): ([\w ]+?) -->\n[\s\S]*?<!-- end -->/g;
const ROWS = { commands: commandRows, options: optionRows, results: resultRows };

/**
 * Regenerates the command and option tables in a Markdown document, and returns the new text.
 * Throws if a table names an unknown group of commands or options.
 */
export function regenerateDocumentTables(document: string): string {
  return document.replace(TABLE, (_, kind: keyof typeof ROWS, group: string) => {
    const rows = ROWS[kind](group);
    const table = rows.map((cells) => `| ${cells.map(inCell).join(' | ')} |\n`).join('');
    return `<!-- ${kind}: ${group} -->\n${table}<!-- end -->`;
  });
}

const inCell = (text: string): string => text.replaceAll('|', '\\|');

function commandRows(group: string): string[][] {
  const commands = COMMAND_GROUPS.find(([title]) => title === group)?.[1];
  if (commands === undefined) throw new Error(`unknown command group "${group}"`);
  const rows = commands.map((command) => [`\`weave ${commandName(command)}\``, command.describe]);
  return [['command', 'what it does'], ['---', '---'], ...rows];
}

/** Lists the JSON keys of the commands that change state. Commands with equal keys share a row. */
function resultRows(): string[][] {
  const namesByFields = new Map<string, string[]>();
  for (const { name, resultFields } of describeAllCommands(COMMANDS)) {
    const fields = resultFields?.map((field) => `\`${field}\``).join(', ');
    if (fields !== undefined)
      namesByFields.set(fields, [...(namesByFields.get(fields) ?? []), `\`${name}\``]);
  }
  const rows = [...namesByFields].map(([fields, names]) => [names.join(', '), fields]);
  return [['command', 'keys'], ['---', '---'], ...rows];
}

function optionRows(group: string): string[][] {
  const options = optionGroups[group];
  if (options === undefined) throw new Error(`unknown option group "${group}"`);
  const rows = Object.entries(options).map(([name, spec]) => {
    const flag = `\`${name.length === 1 ? '-' : '--'}${name}\``;
    const variable = spec.envVariable === undefined ? '' : `, \`${spec.envVariable}\``;
    const fallback = spec.switch && spec.default === 'false' ? '' : spec.default;
    return [`${flag}${variable}`, fallback === '' ? '' : `\`${fallback}\``, spec.description];
  });
  return [['option, variable', 'default', 'meaning'], ['---', '---', '---'], ...rows];
}

if (import.meta.url === pathToFileURL(process.argv[1] ?? '').href) {
  for (const path of listDocumentPaths(process.cwd())) {
    const before = readFileSync(path, 'utf8');
    const after = regenerateDocumentTables(before);
    if (after !== before) writeFileSync(path, after);
  }
}
