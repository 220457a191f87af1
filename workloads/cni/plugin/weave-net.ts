#!/usr/bin/env node
/**
 * Entry point for the CNI plugins `weave-net` and `weave-ipam`. The plugin is selected by the first
 * argument, or else by the name of the binary. WEAVE_SOCKET overrides the router's socket path, and
 * WEAVE_CNI_STATE overrides the spool directory.
 *
 * The plugin starts once per request, so it imports rarely used code on demand, and avoids the
 * parts of Node that are compiled on first use, such as `process.stdin` and `node:timers/promises`.
 * It is bundled as CommonJS, which does not allow top-level `await`.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import {
  DEFAULT_CNI_SPOOL_DIR,
  DEFAULT_SOCKET_PATH,
  NODE_SET_UP_MARKER_FILE,
} from '../../../lib/api/host-resource-names.ts';
import { CNI_TIMEOUT_MS } from '../../../lib/api/transport.ts';
import { pluginFromBinaryName, runCniPlugin } from './run-cni-plugin.ts';
import { sendToRouter } from './send-to-router.ts';

const STDIN = 0;
const STDOUT = 1;

const { env } = process;
const socketPath = env['WEAVE_SOCKET'] || DEFAULT_SOCKET_PATH;
const spoolDirectory = env['WEAVE_CNI_STATE'] || DEFAULT_CNI_SPOOL_DIR;

void runCniPlugin(pluginFromBinaryName(process.argv[2] ?? process.argv[1] ?? ''), {
  env,
  readStdin: async () => readFileSync(STDIN, 'utf8'),
  sendToRouter: (request) => sendToRouter(socketPath, request, CNI_TIMEOUT_MS),
  spoolRequest: async (key, request) => {
    const { spoolRequest } = await import('../../../lib/api/io/cni-spool.ts');
    spoolRequest(spoolDirectory, key, request);
  },
  runDelegatedPlugin: async (type, command, stdin) => {
    const { runDelegatedPlugin } = await import('./run-delegated-plugin.ts');
    return await runDelegatedPlugin(type, command, stdin, env);
  },
  isNodeSetUp: () => existsSync(join(dirname(socketPath), NODE_SET_UP_MARKER_FILE)),
  nowMs: () => process.uptime() * 1000,
  sleep: (ms) => new Promise((resolve) => setTimeout(resolve, ms)),
}).then(({ stdout, exitCode }) => {
  writeFileSync(STDOUT, stdout);
  // Exit without closing the socket and tearing down Node's environment first.
  process.exit(exitCode);
});
