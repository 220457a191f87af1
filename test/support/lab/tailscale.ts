/** Builds Tailscale, which neither Debian nor conda-forge has, and a control server for it. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { buildInGoModule } from '../conda-forge.ts';
import { projectRoot } from '../vectors.ts';

const MODULE = 'tailscale.com@v1.106.5';

/**
 * The features that touch the host's network, and the CLI. Leaving out the others shortens the
 * build, and removes the log upload and every probe of a cloud or a gateway.
 */
const FEATURES = [
  ...['cli', 'dns', 'health', 'ipnbus', 'iptables', 'listenrawdisco', 'nattraversal', 'osrouter'],
  ...['advertiseroutes', 'udptransport', 'unixsocketidentity', 'useroutes'],
  // The control server does not compile without it.
  'tailnetlock',
];

/**
 * Returns the directory with `tailscaled` and `tailscale-hub`, or null if they cannot be built. The
 * first call compiles them, without optimisation because that is faster.
 */
export function buildTailscale(): string | null {
  const hub = readFileSync(join(projectRoot, 'bench/paths/tailscale-hub.go'), 'utf8');
  const script = `mkdir cmd/tailscale-hub
cat >cmd/tailscale-hub/main.go <<'END'
${hub}END
flags='-gcflags=all=-dwarf=false -N -l'
tags=$(go run "$flags" ./cmd/featuretags --min --add=${FEATURES.join(',')})
go build "$flags" -tags="$tags" -o "$out" ./cmd/tailscaled ./cmd/tailscale-hub`;
  return buildInGoModule('tailscale', MODULE, script)[0] ?? null;
}
