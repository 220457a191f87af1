/** Tests detecting which of several CNI configurations a container runtime uses. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  findInvalidCniConfig,
  findOverridingCniConfig,
} from '../../../../../features/kubernetes/node/cni-precedence.ts';
import { buildConflist } from '../../../../../lib/api/cni-conflist-update.ts';

const file = (name: string, value: object | string) => ({
  name,
  text: typeof value === 'string' ? value : JSON.stringify(value),
});
const WEAVE_CONFIG = file('10-weave.conflist', buildConflist({ hairpin: true }));
const FLANNEL = { name: 'cbr0', plugins: [{ type: 'flannel' }, { type: 'portmap' }] };

test('the CNI configuration whose file name sorts first takes precedence', () => {
  assert.equal(findOverridingCniConfig([WEAVE_CONFIG]), null);
  assert.equal(
    findOverridingCniConfig([WEAVE_CONFIG, file('10-flannel.conflist', FLANNEL)]),
    '10-flannel.conflist',
  );
  assert.equal(
    findOverridingCniConfig([WEAVE_CONFIG, file('1-k8s.conflist', FLANNEL)]),
    '1-k8s.conflist',
  );
  assert.equal(
    findOverridingCniConfig([WEAVE_CONFIG, file('05-old.conf', { type: 'bridge' })]),
    '05-old.conf',
  );
  assert.equal(findOverridingCniConfig([WEAVE_CONFIG, file('87-podman.conflist', FLANNEL)]), null);
  const several = [
    file('10-kindnet.conflist', FLANNEL),
    file('00-calico.conflist', FLANNEL),
    WEAVE_CONFIG,
  ];
  assert.equal(findOverridingCniConfig(several), '00-calico.conflist');
});

test('invalid CNI configurations and files with other extensions never take precedence', () => {
  const unused = ['05-old.conflist.bak', '05-old.yaml'].map((name) => file(name, FLANNEL));
  const broken = [
    file('01.conflist', '{'),
    file('02.conflist', { plugins: [] }),
    file('03.json', ''),
  ];
  assert.equal(findOverridingCniConfig([...unused, ...broken, WEAVE_CONFIG]), null);
  assert.equal(
    findInvalidCniConfig([...unused, ...broken.toReversed(), WEAVE_CONFIG]),
    '01.conflist',
  );
  assert.equal(findInvalidCniConfig([...unused, WEAVE_CONFIG, file('99.conf', '')]), null);
});

test('another CNI configuration may take precedence if it delegates to Weave Net, as Multus does', () => {
  assert.equal(
    findOverridingCniConfig([file('00-multus.conf', { type: 'multus-shim' }), WEAVE_CONFIG]),
    null,
  );
  const chain = { plugins: [{ type: 'weave-net' }, { type: 'cilium-cni' }] };
  assert.equal(findOverridingCniConfig([file('05-cilium.conflist', chain), WEAVE_CONFIG]), null);
});
