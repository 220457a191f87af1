/**
 * `weave docker-bridge-ip` and `bridge-type` are helpers for scripts that use Docker.
 * Source: spec/weave-net-2/cli.md 4.
 */
import { CliCommandError, defineCommand, printResult } from '../command-interface.ts';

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
