/** Tests finding the API server from a pod's environment variables. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { KubernetesClient } from '../../../../../features/kubernetes/client/client.ts';

test('builds the API server URL from a hostname, an IPv4 address or an IPv6 address', () => {
  const originOf = (host: string, port = '6443'): string =>
    new KubernetesClient({ KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port }).server;
  assert.equal(originOf('10.96.0.1'), 'https://10.96.0.1:6443');
  assert.equal(originOf('fd00:10:96::1'), 'https://[fd00:10:96::1]:6443');
  assert.equal(originOf('api.test', '443'), 'https://api.test');
  assert.throws(() => new KubernetesClient({}), { code: 'api-access' });
});
