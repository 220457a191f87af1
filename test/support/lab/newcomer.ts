/**
 * Simulates a new user at a terminal, and records each command with its output, keystroke count and
 * duration.
 */
import { stripVTControlCharacters } from 'node:util';
import type { Machine } from './machine.ts';

export class Newcomer {
  readonly #lines: string[] = [];
  #keystrokes = 0;
  #seconds = 0;

  get protocol(): string {
    const total = `${this.#keystrokes} keystrokes, ${this.#seconds.toFixed(1)} s`;
    return [...this.#lines, `In all: ${total}`, ''].join('\n');
  }

  /** Types a command and returns the terminal output. */
  types(machine: Machine, name: string, command: string): Promise<string> {
    return this.#enter(name, command, command.length + 1, () => terminal(machine, command));
  }

  pastes(machine: Machine, name: string, command: string): Promise<string> {
    return this.#enter(name, command, 2, () => terminal(machine, command));
  }

  /** Reboots the machine and waits until it is up. */
  async reboots(machine: Machine, name: string): Promise<void> {
    await this.#enter(name, 'reboot', 7, async () => {
      await machine.reboot();
      return '';
    });
  }

  async #enter(
    name: string,
    command: string,
    keys: number,
    run: () => Promise<string>,
  ): Promise<string> {
    const startedMs = performance.now();
    const text = await run();
    const seconds = (performance.now() - startedMs) / 1000;
    this.#keystrokes += keys;
    this.#seconds += seconds;
    this.#lines.push(`${name}# ${command}`, text, `(${keys} keys, ${seconds.toFixed(1)} s)`, '');
    return text;
  }
}

/**
 * Runs a command in a pseudo-terminal and returns the visible text, without colours or overwritten
 * lines.
 */
async function terminal(machine: Machine, command: string): Promise<string> {
  const output = await machine.ok(`script --quiet --return --command '${command}' /dev/null`);
  return stripVTControlCharacters(output)
    .replaceAll('\r\n', '\n')
    .replaceAll(/^.*\r/gm, '')
    .trimEnd();
}
