/**
 * Runs demo.ts as the first process of new network, mount and PID namespaces. When that process
 * exits, the kernel removes everything that the demo created, so there is nothing to clean up.
 * Where that is impossible, demo-loopback.ts runs instead.
 */

import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { createServer, type Server } from 'node:net';
import { join } from 'node:path';
import { formatStartCommand } from './own-commands.ts';

const DASHBOARD_PORT = 6782;

/** Returns the options of unshare(1) that create the demo's namespaces. */
export const unshareOptions = (inUserNamespace: boolean): string[] => [
  ...(inUserNamespace ? ['--user', '--map-root-user'] : []),
  ...['--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc'],
];

/** Listens on the dashboard's usual port, or on any free port if a real router is using it. */
async function listenForBrowsers(): Promise<Server> {
  const listen = async (port: number): Promise<Server> => {
    const server = createServer().listen(port, '127.0.0.1');
    await once(server, 'listening');
    return server;
  };
  return await listen(DASHBOARD_PORT).catch(() => listen(0));
}

/**
 * Runs the demo that needs only Node, and returns its exit code.
 * @param problems What this machine lacks, and how to get it. They are printed last, so that they
 *   stay on the screen.
 */
export function runLoopbackDemo(root: string, problems: readonly string[]): number {
  const script = join(root, 'dist/scripts/demo-loopback.js');
  const { status } = spawnSync(process.execPath, [script], { stdio: 'inherit' });
  const summary = '\nThat was only a demo: no router or dashboard was started. What is missing:';
  console.error([summary, ...problems].join('\n\n'));
  return status ?? 1;
}

/** Runs the demo and returns its exit code. */
export async function runDemo(
  root: string,
  { inUserNamespace, keep }: { inUserNamespace: boolean; keep: boolean },
): Promise<number> {
  // Open the listening socket here and pass it to the demo. A socket stays in the network namespace
  // in which it was created, so the user's browser can reach it.
  const server = keep ? await listenForBrowsers() : undefined;
  const argv = [process.execPath, join(root, 'dist/scripts/demo.js')];
  // Remove the WEAVE_* variables, so that settings meant for a real router do not affect the demo's
  // routers.
  const variables = Object.entries(process.env).filter(([name]) => !name.startsWith('WEAVE_'));
  const child = spawn('unshare', [...unshareOptions(inUserNamespace), ...argv], {
    env: { ...Object.fromEntries(variables), DEMO_COMMAND: formatStartCommand(['--demo']) },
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
  if (code !== 1) return code ?? 1;
  // Some gaps, such as a missing kernel module, only show when a router starts.
  return runLoopbackDemo(root, [
    'The full demo failed with the error above. It needs a kernel with veth, bridge and nftables support.',
  ]);
}
