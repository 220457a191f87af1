/** Lists all `weave` subcommands, in the order in which `weave help --all` prints them. */

import { type Command, type CommandGroup, commandName } from './command-interface.ts';
import { allow } from './commands/allow.ts';
import { attach, detach } from './commands/attach.ts';
import { bugreport } from './commands/bugreport.ts';
import { connect, forget } from './commands/connect.ts';
import { dnsAdd, dnsArgs, dnsLookup, dnsRemove } from './commands/dns.ts';
import { bridgeType, dockerBridgeIp } from './commands/docker-helpers.ts';
import { doctor } from './commands/doctor.ts';
import { events } from './commands/events.ts';
import { expose, hide } from './commands/expose.ts';
import { grant } from './commands/grant.ts';
import { ipam, prime, rmpeer } from './commands/ipam.ts';
import { join, joinToken } from './commands/join.ts';
import { launch } from './commands/launch.ts';
import { password, remove, rename } from './commands/members.ts';
import { npc } from './commands/npc.ts';
import { ping } from './commands/ping.ts';
import { ps } from './commands/ps.ts';
import { publish } from './commands/publish.ts';
import { report } from './commands/report.ts';
import { route } from './commands/route.ts';
import { setup } from './commands/setup.ts';
import { status } from './commands/status.ts';
import { reset, stop } from './commands/stop.ts';
import { top } from './commands/top.ts';
import { trace } from './commands/trace.ts';
import { version } from './commands/version.ts';
import { compose } from './compose/command.ts';

/** The commands that exist only for compatibility. `weave help --all` lists them apart. */
export const WEAVE_NET_2_GROUP: CommandGroup = [
  "For Weave Net 2's scripts",
  [prime, dockerBridgeIp, bridgeType],
];

export const COMMAND_GROUPS: readonly CommandGroup[] = [
  ['Router', [launch, stop, reset, status, top, events, doctor, report, bugreport, version]],
  ['Peers', [join, joinToken, rename, remove, password, connect, forget, rmpeer, ping, trace]],
  ['Workloads and this host', [attach, detach, ps, expose, hide, setup]],
  ['Addresses', [ipam]],
  ['Names', [dnsAdd, dnsRemove, dnsLookup, dnsArgs]],
  ['Docker', [compose]],
  ['Rules and routes', [allow, grant, route, publish]],
  ['Network policies', [npc]],
  WEAVE_NET_2_GROUP,
];

/** The commands that `weave --help` shows. They must fit on a screen of 24 lines by 80 columns. */
export const EVERYDAY_GROUPS: readonly CommandGroup[] = [
  ['Connect hosts', [launch, joinToken, join, connect, remove, stop]],
  ['Check the network', [status, doctor, ps]],
  ['Connect and protect workloads', [compose, attach, allow, publish]],
];

export const COMMANDS: readonly Command[] = COMMAND_GROUPS.flatMap(([, commands]) => commands);

export const findCommand = (name: string): Command | undefined =>
  COMMANDS.find(
    (command) => commandName(command) === name || [command.aliases].flat().includes(name),
  );

/** Commands that were removed in Weave Net 2.0. Running one of them prints an explanation. */
export const REMOVED_COMMANDS: ReadonlySet<string> = new Set([
  'run',
  'start',
  'restart',
  'launch-router',
  'launch-proxy',
  'launch-plugin',
  'stop-router',
  'stop-proxy',
  'stop-plugin',
]);

const ATTACH_BRIDGE_MESSAGE =
  "Docker's bridges use the same addresses on every host, so they cannot be joined together; attach containers with 'docker network connect weave CONTAINER' instead. " +
  `To attach another bridge, BRIDGE, whose addresses are unique across hosts, run:
  ip link add to-weave mtu 1376 type veth peer name from-weave mtu 1376
  ip link set to-weave master BRIDGE up; ip link set from-weave master weave up`;

const PROXY_MESSAGE =
  "the Docker API proxy was removed; use 'docker run --net=weave' or 'weave attach'";

/** Weave Net 2 commands that are no longer supported, with the message to print for each. */
export const UNSUPPORTED_COMMANDS: ReadonlyMap<string, string> = new Map([
  ['attach-bridge', ATTACH_BRIDGE_MESSAGE],
  ['env', PROXY_MESSAGE],
  ['config', PROXY_MESSAGE],
]);
