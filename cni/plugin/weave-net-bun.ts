/**
 * Entry point for the CNI plugins when they are compiled to an executable with Bun. Loading Node
 * modules would dominate the start-up time, so this file uses Bun's native I/O and imports rarely
 * used code lazily. Plugin names and settings are the same as in weave-net.ts.
 */
import { DEFAULT_CNI_SPOOL_DIR, DEFAULT_SOCKET_PATH } from '../../api/defaults.js';
import { CNI_TIMEOUT_MS } from '../../api/limits.js';
import {
  classifyRequestFailure,
  type RouterApiTransport,
  RouterUnreachableError,
} from '../../api/transport.js';
import { errorCode } from '../../core/errors.js';
import { sendCniRequestToRouter } from './ask-router.js';
import { pluginFromBinaryName, runCniPlugin } from './plugin.js';

/**
 * The subset of Bun's API that this file uses. Source: Bun's documentation of `fetch` and file I/O.
 */
interface BunRuntime {
  readonly stdin: { text(): Promise<string> };
  readonly stdout: object;
  write(destination: object, text: string): Promise<number>;
  sleep(ms: number): Promise<void>;
}
declare const Bun: BunRuntime;

const { env } = process;
const socketPath = env['WEAVE_SOCKET'] || DEFAULT_SOCKET_PATH;
const spoolDirectory = env['WEAVE_CNI_STATE'] || DEFAULT_CNI_SPOOL_DIR;

const router: RouterApiTransport = {
  send: async ({ method, path, json, timeoutMs }) => {
    const options: RequestInit & { readonly unix: string } = {
      method,
      unix: socketPath,
      headers: { 'Content-Type': 'application/json' },
      body: JSON.stringify(json),
      signal: AbortSignal.timeout(timeoutMs ?? CNI_TIMEOUT_MS),
    };
    try {
      const response = await fetch(`http://localhost${path}`, options);
      return { status: response.status, body: await response.text() };
    } catch (error) {
      const isTimeout = (error as Error).name === 'TimeoutError';
      const reason = isTimeout ? 'timeout' : classifyRequestFailure(errorCode(error));
      if (reason === null) throw error;
      throw new RouterUnreachableError(reason, [socketPath]);
    }
  },
};

const { stdout, exitCode } = await runCniPlugin(pluginFromBinaryName(process.argv0), {
  env,
  stdin: () => Bun.stdin.text(),
  ask: (request) => sendCniRequestToRouter(router, request),
  spool: async (key, request) => {
    const { spoolRequest } = await import('../../api/io/cni-spool.js');
    spoolRequest(spoolDirectory, key, request);
  },
  delegate: async (type, command, stdin) => {
    const { runDelegatedPlugin } = await import('./delegate.js');
    return await runDelegatedPlugin(type, command, stdin, env);
  },
  nowMs: () => performance.now(),
  sleep: (ms) => Bun.sleep(ms),
});
await Bun.write(Bun.stdout, stdout);
process.exit(exitCode);
