/** Runs `weave` commands for `npm start` and `npm stop`. */

import { realpathSync } from 'node:fs';
import { type CommandContext, toFailureOrRethrow } from '../cli/command-interface.js';
import { createHostActions } from '../cli/io/create-host-actions.js';
import { CLONE_PROGRAM_PATH, withProgramPath } from '../cli/source-checkout-program-path.js';
import { createHttpTransport } from '../lib/api/io/http-transport.js';
import { PACKAGE_HOME } from '../lib/api/io/service-unit.js';
import { listCandidateApiAddresses } from '../lib/api/router-address.js';
import { RouterClient } from '../lib/api/router-client.js';
import { readOrNull } from '../lib/core/io/tolerant-read.js';

/** Makes suggested commands use the clone's script, unless `weave` is installed. */
const adaptAdvice = (text: string): string =>
  readOrNull(() => realpathSync('/usr/bin/weave')) === `${PACKAGE_HOME}/weave`
    ? text
    : withProgramPath(text, CLONE_PROGRAM_PATH);

/**
 * Creates the context for running `weave` commands from a source checkout.
 * @param socket The value of `--socket`, or null for the default.
 */
export function createSourceCheckoutContext(socket: string | null): CommandContext {
  return {
    router: new RouterClient(createHttpTransport(listCandidateApiAddresses(socket, process.env))),
    // Disable the interactive output of commands, because `npm start` and `npm stop` print their
    // own summary.
    host: { ...createHostActions(), isTerminal: false },
    stdout: (text) => process.stdout.write(adaptAdvice(text)),
    redraw: (text) => process.stdout.write(adaptAdvice(text)),
    printNote: (text) => console.error(adaptAdvice(text)),
    isJsonOutput: false,
    env: process.env,
    socketOption: socket,
  };
}

/**
 * Runs a program's main function. If it fails, prints the error and sets the exit code in the same
 * way as the `weave` command.
 */
export async function runMain(main: () => Promise<number>): Promise<void> {
  // Use the standard umask, as the `weave` command does, so that new files are world-readable even
  // if root has a stricter umask. Code that writes secrets sets a stricter mode explicitly.
  process.umask(0o022);
  try {
    process.exitCode = await main();
  } catch (error) {
    const failure = toFailureOrRethrow(error);
    console.error(adaptAdvice(failure.message));
    process.exitCode = failure.exitCode;
  }
}
