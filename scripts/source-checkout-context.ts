/** Runs `weave` commands for `npm start` and `npm stop`. */

import { realpathSync } from 'node:fs';
import { type CommandContext, toFailureOrRethrow } from '../cli/command-interface.ts';
import { createHostActions } from '../cli/io/create-host-actions.ts';
import { isClone } from '../cli/io/installation-origin.ts';
import { CLONE_PROGRAM_PATH, withProgramPath } from '../cli/source-checkout-program-path.ts';
import { createHttpTransport } from '../lib/api/io/http-transport.ts';
import { PACKAGE_HOME } from '../lib/api/io/service-unit.ts';
import { listCandidateApiAddresses } from '../lib/api/router-address.ts';
import { RouterClient } from '../lib/api/router-client.ts';
import { readOrNull } from '../lib/core/io/tolerant-read.ts';
import { trimVariables } from '../lib/core/pasted-text.ts';

/** Makes suggested commands use the program that the user has, unless `weave` is installed. */
function adaptAdvice(text: string): string {
  const path = isClone() ? CLONE_PROGRAM_PATH : process.env['WEAVE_INVOKED_AS'];
  const isInstalled = readOrNull(() => realpathSync('/usr/bin/weave')) === `${PACKAGE_HOME}/weave`;
  return isInstalled || path === undefined ? text : withProgramPath(text, path);
}

/**
 * Creates the context for running `weave` commands from a source checkout.
 * @param socket The value of `--socket`, or null for the default.
 */
export function createSourceCheckoutContext(socket: string | null): CommandContext {
  const env = trimVariables(process.env);
  return {
    router: new RouterClient(createHttpTransport(listCandidateApiAddresses(socket, env))),
    // Disable the interactive output of commands, because `npm start` and `npm stop` print their
    // own summary.
    host: { ...createHostActions(), isTerminal: false },
    stdout: (text) => process.stdout.write(adaptAdvice(text)),
    redraw: (text) => process.stdout.write(adaptAdvice(text)),
    printNote: (text) => console.error(adaptAdvice(text)),
    isJsonOutput: false,
    env,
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
