/** Runs `weave` commands for `npm start` and `npm stop`, where `weave` is not in the user's PATH. */
import { httpTransport } from '../api/io/http-transport.js';
import { candidateApiAddresses } from '../api/router-address.js';
import { RouterClient } from '../api/router-client.js';
import type { CommandContext } from '../cli/command-interface.js';
import { toCommandFailure } from '../cli/exit.js';
import { createHostActions } from '../cli/io/host.js';

/** Rewrites the commands in a message so that they work when pasted in a source checkout. */
const withNpx = (text: string): string => text.replace(/(^ +|'|-> )(weave [a-z])/gm, '$1npx $2');

/**
 * Creates the context for running `weave` commands from a source checkout.
 * @param socket The value of `--socket`, or null for the default.
 */
export function checkoutContext(socket: string | null): CommandContext {
  return {
    router: new RouterClient(httpTransport(candidateApiAddresses(socket, process.env))),
    // The callers print their own summary, with or without a terminal.
    host: { ...createHostActions(), isTerminal: false },
    stdout: (text) => process.stdout.write(text),
    note: (text) => console.error(withNpx(text)),
    json: false,
    env: process.env,
    socketOption: socket,
  };
}

/** Runs a program's main function, and reports its failure as `weave` would. */
export async function runMain(main: () => Promise<number>): Promise<void> {
  // As in cli/main.ts, make new files world-readable regardless of root's umask. Secret files set
  // their own mode.
  process.umask(0o022);
  try {
    process.exitCode = await main();
  } catch (error) {
    const failure = toCommandFailure(error);
    if (failure === null) throw error;
    console.error(withNpx(failure.message));
    process.exitCode = failure.exitCode;
  }
}
