#!/usr/bin/env node
/**
 * Entry point for the CNI plugins `weave-net` and `weave-ipam`. The plugin is selected by the first
 * argument, or else by the name of the binary. WEAVE_SOCKET overrides the router's socket path, and
 * WEAVE_CNI_STATE overrides the spool directory.
 *
 * The plugin starts once per request, so it imports rarely used code on demand. It is bundled as
 * CommonJS, which does not allow top-level `await`.
 */
import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  CniEndpoints,
  CniError,
  CniErrorCode,
  type CniReply,
  type CniRequest,
} from '../../../lib/api/cni-endpoint.js';
import {
  DEFAULT_CNI_SPOOL_DIR,
  DEFAULT_SOCKET_PATH,
  NODE_SET_UP_MARKER_FILE,
} from '../../../lib/api/host-resource-names.js';
import { createHttpTransport } from '../../../lib/api/io/http-transport.js';
import {
  type ApiResponse,
  CNI_TIMEOUT_MS,
  RouterUnreachableError,
} from '../../../lib/api/transport.js';
import { pluginFromBinaryName, runCniPlugin } from './run-cni-plugin.js';

const { env } = process;
const socketPath = env['WEAVE_SOCKET'] || DEFAULT_SOCKET_PATH;
// Importing the full API client instead of its transport would double the size of the plugin.
const router = createHttpTransport([{ kind: 'unix', path: socketPath }]);
const spoolDirectory = env['WEAVE_CNI_STATE'] || DEFAULT_CNI_SPOOL_DIR;

async function readInput(): Promise<string> {
  let text = '';
  for await (const chunk of process.stdin.setEncoding('utf8')) text += chunk;
  return text;
}

void runCniPlugin(pluginFromBinaryName(process.argv[2] ?? process.argv[1] ?? ''), {
  env,
  readStdin: readInput,
  sendToRouter,
  spoolRequest: async (key, request) => {
    const { spoolRequest } = await import('../../../lib/api/io/cni-spool.js');
    spoolRequest(spoolDirectory, key, request);
  },
  runDelegatedPlugin: async (type, command, stdin) => {
    const { runDelegatedPlugin } = await import('./run-delegated-plugin.js');
    return await runDelegatedPlugin(type, command, stdin, env);
  },
  isNodeSetUp: () => existsSync(join(dirname(socketPath), NODE_SET_UP_MARKER_FILE)),
  nowMs: () => process.uptime() * 1000,
  sleep,
}).then(({ stdout, exitCode }) => {
  process.exitCode = exitCode;
  process.stdout.write(stdout);
});

/**
 * Sends a request to the router. Returns null if the router is not running or exits before
 * replying.
 * @throws {CniError} On a timeout, a permission error or an HTTP error.
 */
async function sendToRouter(request: CniRequest): Promise<CniReply | null> {
  const { method, path } = CniEndpoints.run;
  const timeoutMs = CNI_TIMEOUT_MS;
  let answer: ApiResponse;
  try {
    answer = await router.send({ method, path, json: request, timeoutMs });
  } catch (error) {
    if (!(error instanceof RouterUnreachableError)) throw error;
    if (error.reason === 'refused') return null;
    const isTimeout = error.reason === 'timeout';
    throw new CniError(
      CniErrorCode.io,
      isTimeout
        ? 'timed out waiting for the Weave router'
        : 'permission denied on the Weave router socket',
      isTimeout ? 'run "weave ipam check" to see pending requests' : error.endpoints.join(),
    );
  }
  if (answer.status === 200) return JSON.parse(answer.body) as CniReply;
  const text = `the Weave router refused the request: ${answer.body.trim()} (status ${answer.status})`;
  throw new CniError(CniErrorCode.io, text);
}
