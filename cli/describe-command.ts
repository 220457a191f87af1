/** Reads the declarations of a command module as data, for the man page and the JSON help. */
import type { Argv, Options } from 'yargs';
import { type Command, commandName, type HandlerArgs } from './command-interface.js';

export interface ArgumentDescription {
  /** The argument as it is typed, such as `PEER` or `--ttl TIME`. */
  readonly option: string;
  readonly meaning: string;
}

export interface CommandDescription {
  readonly name: string;
  readonly summary: string;
  readonly usage: readonly string[];
  readonly options: readonly ArgumentDescription[];
  readonly subcommands: readonly CommandDescription[];
  /** The keys of the JSON result, or null if the command changes no state. */
  readonly resultFields: readonly string[] | null;
}

export const withDashes = (name: string): string => (name.length === 1 ? `-${name}` : `--${name}`);

export const describeOptions = (
  options: Readonly<Record<string, Options>>,
): ArgumentDescription[] =>
  Object.entries(options).map(([name, { alias = [], describe = '' }]) => {
    const names = [alias, name].flat().map(withDashes).join(', ');
    const [, value, meaning = describe] =
      /^([A-Z'][^ ]*|'.*?'|[a-z]+\|[a-z]+): (.*)$/.exec(describe) ?? [];
    return { option: value === undefined ? names : `${names} ${value}`, meaning };
  });

/** Runs the builder against a recorder, because yargs has no public API that lists declarations. */
export function describeCommand(command: Command, parent = 'weave'): CommandDescription {
  const name = commandName(command);
  const usage: string[] = [];
  const options: ArgumentDescription[] = [];
  const subcommands: CommandDescription[] = [];
  const methods = {
    usage: (form: string) => usage.push(form.replace('$0', 'weave')),
    positional: (option: string, { describe = '' }: Options) =>
      options.push({ option, meaning: describe }),
    option: (key: string, option: Options) => options.push(...describeOptions({ [key]: option })),
    command: (modules: Command | Command[]) =>
      subcommands.push(
        ...[modules].flat().map((module) => describeCommand(module, `${parent} ${name}`)),
      ),
  };
  const recorder = new Proxy({} as Argv<HandlerArgs>, {
    get:
      (_, method, self) =>
      (...args: unknown[]) => {
        Reflect.get(methods, method)?.(...args);
        return self;
      },
  });
  if (typeof command.builder === 'function') command.builder(recorder);
  if (usage.length === 0) usage.push(`${parent} ${command.command}`);
  const resultFields = command.resultFields ? ['changed', ...command.resultFields] : null;
  return { name, summary: command.describe, usage, options, subcommands, resultFields };
}

/** Describes commands and their subcommands, each under its full name, such as `route add`. */
export const describeAllCommands = (commands: readonly Command[]): CommandDescription[] =>
  commands
    .map((command) => describeCommand(command))
    .flatMap((parent) => [
      parent,
      ...parent.subcommands.map((child) => ({ ...child, name: `${parent.name} ${child.name}` })),
    ]);

/** Describes the subcommand that `words` select, or else the command itself. */
export function describeSelectedCommand(
  command: Command,
  words: readonly string[],
): CommandDescription {
  const description = describeCommand(command);
  return description.subcommands.find(({ name }) => words.includes(name)) ?? description;
}
