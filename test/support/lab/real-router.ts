/**
 * Runs a Weave Net 2 router in a lab, for interoperability tests and benchmarks. The user must
 * supply the binary.
 */
import { reportEvidence } from '../../runner/preload-protocol.ts';
import { runSync } from '../shell.ts';
import type { RouterKind } from './host.ts';

/** Environment variable that holds the path of the Weave Net 2 `weaver` binary. */
export const REAL_ROUTER_VARIABLE = 'WEAVE_REAL_ROUTER';

/**
 * With IPAM enabled, Weave Net 2 treats the network namespace of PID 1 as the host's, so it runs as
 * PID 1 in a new PID namespace. The PID that the lab sees is then that of `unshare`.
 */
const AS_FIRST_PROCESS = ['unshare', '--pid', '--fork', '--kill-child', '--mount-proc'];

export interface LegacyRouterOptions {
  /** Whether the router serves DNS on 127.0.0.1. */
  readonly names?: boolean;
  /** Whether the test will give the router an IPAM range. */
  readonly allocates?: boolean;
}

/** Returns a `RouterKind` for the Weave Net 2 `weaver` at `binary`. Requires iptables. */
export function legacyRouter(binary: string, options: LegacyRouterOptions = {}): RouterKind {
  const { names = false, allocates = false } = options;
  reportEvidence(`Weave Net 2: \`${runSync([binary, '--version']).trim()}\``);
  const naming = names ? ['--dns-listen-address', '127.0.0.1:53'] : ['--no-dns'];
  return {
    argv: (host, { args = [], peers = [] }) => [
      ...(allocates ? AS_FIRST_PROCESS : []),
      binary,
      ...['--name', host.name, '--nickname', host.nickname, '--port', '6783'],
      ...['--no-fastdp', '--datapath', '', '--docker-api', ''],
      ...naming,
      ...['--db-prefix', `${host.folder}/real`, '--proc-path', '/proc', '--host-root', '/'],
      // Serve the control API on a Unix socket, so that tests reach both router versions the same
      // way.
      ...['--http-addr', host.socketPath],
      ...args,
      ...peers,
    ],
    env: (_host, { password }) => (password ? { WEAVE_PASSWORD: password } : {}),
  };
}
