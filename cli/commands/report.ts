/** The commands that only print a fact about the router or its host. */

import { OverviewEndpoints } from '../../lib/api/network-overview.js';
import { formatEvent, formatLocalTime } from '../../lib/api/overview-format.js';
import { singleValue } from '../argument-types.js';
import {
  CliCommandError,
  defineCommand,
  ignoreRouterError,
  printResult,
} from '../command-interface.js';

// `weave report [-f TEMPLATE]` prints the router's complete state.
// Source: docs/weave-net-2/cli.md 5, docs/weave-net-2/http-api.md 8.

export const report = defineCommand({
  command: 'report',
  describe: "print the router's complete state as JSON, or format it with a template",
  builder: (yargs) =>
    yargs.option('format', {
      ...singleValue(
        '-f',
        "TEMPLATE: a Go template, such as '{{.Router.Name}}' or '{{json .IPAM}}'",
      ),
      alias: 'f',
    }),
  async handler({ context, format: template }) {
    const { router } = context;
    context.stdout(
      template === undefined ? await router.reportText() : await router.renderReport(template),
    );
  },
});

// `weave events` lists recent events in the network.

export const events = defineCommand({
  command: 'events',
  describe: 'show recent changes of hosts, workloads, members, rules and routes',
  async handler({ context }) {
    const list = (await context.router.call(OverviewEndpoints.overview, {})).events.toReversed();
    const text = list.map(
      (event) => `${formatLocalTime(1000 * event.atSeconds)}  ${formatEvent(event)}\n`,
    );
    printResult(context, text.join('') || 'No events yet.\n', list);
  },
});

// `weave version` prints the version of the running router, or the installed version if none is
// running.

export const version = defineCommand({
  command: 'version',
  describe: 'show the version of the router',
  async handler({ context }) {
    const running = await context.router.renderReport('{{ .Version }}').catch(ignoreRouterError);
    const text = running ?? context.host.version;
    printResult(context, `weave ${text}\n`, { version: text });
  },
});

// `weave docker-bridge-ip` and `bridge-type` are helpers for scripts that use Docker.
// Source: docs/weave-net-2/cli.md 4.

export const dockerBridgeIp = defineCommand({
  command: 'docker-bridge-ip',
  describe: "print this host's address on the Docker bridge",
  async handler({ context }) {
    const name = context.env['DOCKER_BRIDGE']?.split(',', 1)[0] || 'docker0';
    const address = context.host.interfaceAddress(name);
    if (address === null) {
      throw new CliCommandError(`Cannot find an IPv4 address on the Docker bridge "${name}".`);
    }
    // Omit the trailing newline, for compatibility with Weave Net 2.
    printResult(context, address, { address });
  },
});

export const bridgeType = defineCommand({
  command: 'bridge-type',
  describe: 'print the type of the bridge, which is always "bridge"',
  async handler({ context }) {
    printResult(context, 'bridge\n', { type: 'bridge' });
  },
});
