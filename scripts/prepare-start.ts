/** The first steps of `npm start`, which the npm package's `weave launch` and `weave join` share. */
import { installTools, NODE_LIBRARIES } from './apt.mjs';
import { RUN_TOOLS } from './debian-packages.ts';
import { checkRouterTools, provideDemoTools } from './find-required-tools.ts';
import { expectsRouter, inspectHost, planStart } from './plan-npm-start.ts';
import { runDemo, runLoopbackDemo } from './run-demo.ts';
import { fail } from './supported-node.mjs';

/**
 * Installs the tools that a router needs, and returns if one can start. Otherwise it runs a demo or
 * says what is missing, and exits.
 * @param build Builds the programs, unless the caller already has.
 */
export async function prepareStart(
  root: string,
  args: readonly string[],
  build = async (): Promise<void> => {},
): Promise<void> {
  const fallBackToLoopbackDemo = async (problems: readonly string[]): Promise<never> => {
    await build();
    process.exit(runLoopbackDemo(root, problems));
  };
  const host = inspectHost();
  const { mode, messages, inUserNamespace = false } = planStart(host, args);
  if (mode === 'impossible') fail(messages.join('\n\n'));
  if (mode === 'loopback-demo') await fallBackToLoopbackDemo(messages);
  for (const message of messages) console.error(`${message}\n`);
  // Only the tour needs ping, so later starts do not wait for apt if it could not be installed.
  const { ping: _, ...routerTools } = RUN_TOOLS;
  const tools = host.isConfigured ? routerTools : RUN_TOOLS;
  if (mode === 'router' && host.packageManager === 'apt-get')
    installTools({ ...tools, ...NODE_LIBRARIES });
  const problem = mode === 'router' ? checkRouterTools(host) : provideDemoTools(root, host);
  if (problem !== null && expectsRouter(host, args)) fail(problem);
  if (problem !== null) await fallBackToLoopbackDemo([problem]);
  await build();
  if (mode === 'router') return;
  process.exit(await runDemo(root, { inUserNamespace, keep: args.includes('--keep') }));
}
