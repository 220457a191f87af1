/**
 * Runs demo.ts as the first process of new network, mount and PID namespaces. When that process
 * exits, the kernel removes everything that the demo created, so there is nothing to clean up.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { join } from 'node:path';

const DASHBOARD_PORT = 6782;

/** Returns the options of unshare(1) that create the demo's namespaces. */
export const unshareOptions = (inUserNamespace) => [
  ...(inUserNamespace ? ['--user', '--map-root-user'] : []),
  ...['--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc'],
];

/** Listens on the dashboard's usual port, or on any free port if a real router is using it. */
async function listenForBrowsers() {
  const listen = async (port) => {
    const server = createServer().listen(port, '127.0.0.1');
    await once(server, 'listening');
    return server;
  };
  return await listen(DASHBOARD_PORT).catch(() => listen(0));
}

/** Runs the demo and returns its exit code. */
export async function runDemo(root, { inUserNamespace, keep }) {
  // Open the listening socket here and pass it to the demo. A socket stays in the network namespace
  // in which it was created, so the user's browser can reach it.
  const server = keep ? await listenForBrowsers() : undefined;
  const argv = [process.execPath, join(root, 'dist/scripts/demo.js')];
  // Remove the WEAVE_* variables, so that settings meant for a real router do not affect the demo's
  // routers.
  const variables = Object.entries(process.env).filter(([name]) => !name.startsWith('WEAVE_'));
  const child = spawn('unshare', [...unshareOptions(inUserNamespace), ...argv], {
    env: Object.fromEntries(variables),
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
    // Detach the demo, so that Ctrl+C only reaches this process. The demo exits when the IPC
    // channel closes.
    detached: true,
  });
  child.once('message', () => child.send('start', server, () => server?.close()));
  for (const signal of ['SIGINT', 'SIGTERM']) {
    process.on(signal, () => child.connected && child.disconnect());
  }
  const [code] = await once(child, 'exit');
  return code ?? 1;
}
