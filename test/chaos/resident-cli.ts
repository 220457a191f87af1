/**
 * Runs the read-only `weave` commands of the checks inside a host's agent, which saves starting a
 * process for each. This is the only part of the chaos test that imports the product.
 */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { createHostActions } from '../../cli/io/create-host-actions.ts';
import { runCli } from '../../cli/run.ts';
import { createHttpTransport } from '../../lib/api/io/http-transport.ts';
import { listCandidateApiAddresses } from '../../lib/api/router-address.ts';

const CONFIG_DIRECTORY = '/etc/weave';
const TERMINAL_ROWS = 24;

const host = createHostActions();
const errorsByConfig = new Map<string, Promise<string | null>>();

/** Validates each version of the configuration only once, because that starts a router process. */
async function configErrors(): Promise<string | null> {
  const config = JSON.stringify(
    readdirSync(CONFIG_DIRECTORY, { withFileTypes: true })
      .filter((entry) => entry.isFile())
      .map(({ name }) => [name, readFileSync(join(CONFIG_DIRECTORY, name), 'utf8')]),
  );
  if (!errorsByConfig.has(config)) errorsByConfig.set(config, host.inspector.configErrors());
  return errorsByConfig.get(config) ?? null;
}

/** Returns the exit code of a command, and its stdout and stderr together. */
export async function runWeave(args: readonly string[], isTerminal: boolean) {
  let output = '';
  const print = (text: string): void => {
    output += text;
  };
  const code = await runCli(args, {
    connect: (endpoint, httpAddress) =>
      createHttpTransport(listCandidateApiAddresses(endpoint, process.env, httpAddress)),
    host: {
      ...host,
      inspector: { ...host.inspector, configErrors },
      isTerminal,
      terminalRows: () => (isTerminal ? TERMINAL_ROWS : null),
    },
    env: process.env,
    stdout: print,
    stderr: print,
  }).catch((error: Error) => {
    print(`${error.stack}`);
    return 1;
  });
  return { code, output };
}
