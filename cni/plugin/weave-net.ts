#!/usr/bin/env node
/**
 * Entry point for the CNI plugins `weave-net` and `weave-ipam`. The plugin is selected by the first
 * argument, or else by the name of the binary. WEAVE_SOCKET overrides the router's socket path, and
 * WEAVE_CNI_STATE overrides the spool directory.
 */
import { DEFAULT_CNI_SPOOL, DEFAULT_SOCKET_PATH } from '../../api/defaults.js';
import { spoolRequest } from '../../api/io/cni-spool.js';
import { httpTransport } from '../../api/io/http-transport.js';
import { sendToRouter } from './ask-router.js';
import { runDelegatedPlugin } from './delegate.js';
import { pluginFromBinaryName, runPlugin } from './plugin.js';

const { env } = process;
const router = httpTransport([{ kind: 'unix', path: env['WEAVE_SOCKET'] || DEFAULT_SOCKET_PATH }]);
const spoolDirectory = env['WEAVE_CNI_STATE'] || DEFAULT_CNI_SPOOL;

async function readInput(): Promise<string> {
  let text = '';
  for await (const chunk of process.stdin.setEncoding('utf8')) text += chunk;
  return text;
}

const { stdout, exitCode } = await runPlugin(
  pluginFromBinaryName(process.argv[2] ?? process.argv[1] ?? ''),
  {
    env,
    stdin: readInput,
    ask: (request) => sendToRouter(router, request),
    spool: async (key, request) => spoolRequest(spoolDirectory, key, request),
    delegate: (type, command, stdin) => runDelegatedPlugin(type, command, stdin, env),
  },
);
process.exitCode = exitCode;
process.stdout.write(stdout);
