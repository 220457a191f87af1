/**
 * Tests that bridged traffic passes through netfilter, even if the router has no access to modprobe
 * or the module files. Runs in User-Mode Linux, because br_netfilter may be built in or in use on
 * the test machine.
 *
 * @tools user-mode-linux
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { requireUserModeLinux } from '../../support/lab/user-mode-linux.ts';
import { requireTool } from '../../support/requirements.ts';
import { projectRoot } from '../../support/vectors.ts';

const TIMEOUT_MS = 120_000;

const PROGRAM = `
import { BridgeNetfilter } from '${projectRoot}/host/bridge/bridge-netfilter.ts';
import { createHostDeps } from '${projectRoot}/host/linux/host-deps.ts';
import { testEnv } from '${projectRoot}/test/support/env.ts';
const say = (text) => console.log(text);
const log = { error: say, warn: say, info: say, debug: say };
const filter = new BridgeNetfilter('weave', createHostDeps({ engines: null }, testEnv({ log })));
const check = () => say('repaired: ' + filter.check() + ' fault: ' + filter.problem.value);
const { execFileSync: run } = await import('node:child_process');
check();
run('ip', ['link', 'add', 'weave', 'type', 'bridge']);
check();
check();
run('ip', ['link', 'set', 'weave', 'type', 'bridge', 'nf_call_iptables', '0']);
check();
`;

const script = (modules: string): string => `
mkdir -p /run/tree/lib/modules
ln -s ${modules} /run/tree/lib/modules/$(uname -r)
cat > /run/modprobe <<'END'
#!/bin/sh
exec modprobe --dirname /run/tree "$@"
END
chmod +x /run/modprobe
echo /run/modprobe > /proc/sys/kernel/modprobe
setting() { cat /sys/class/net/weave/bridge/nf_call_iptables 2>&1; }
echo "before: $(setting)"
cat > /run/program.mjs <<'END'
${PROGRAM}
END
# Where the program runs there is nothing that loads modules.
unshare --mount sh -ec 'mount --bind /bin/false $(command -v kmod)
  exec ${process.execPath} /run/program.mjs' 2>&1
echo "after: $(setting)"
echo "other bridges:" $(cat /proc/sys/net/bridge/bridge-nf-call-*)
`;

test('the router loads br_netfilter without modprobe and re-enables nf_call_iptables if it is turned off', async (t) => {
  const uml = requireUserModeLinux(t);
  if (uml === null || !requireTool(t, 'kmod')) return;
  const said = (await uml.run(script(uml.modules), TIMEOUT_MS)).replaceAll('\r', '');
  assert.match(said, /before: .*No such file/);
  const whole = 'repaired: false fault: null\n';
  const repair = 're-enabled netfilter on the bridge after another program disabled it\n';
  assert.ok(said.includes(`${whole.repeat(3)}${repair}repaired: true fault: null\n`), said);
  assert.match(said, /after: 1/, said);
  assert.match(said, /other bridges: 0 0 0/, said);
});
