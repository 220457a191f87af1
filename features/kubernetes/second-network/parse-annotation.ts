/**
 * Parses a pod's second-network annotation. The value is `true`, or any combination of an IP
 * address, a MAC address and an interface name, such as `198.18.0.7, 02:00:00:00:00:07, lan0`.
 */
import { CNI_INTERFACE_NAME_PATTERN } from '../../../lib/api/cni-endpoint.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { parseIpOrNull } from '../../../lib/core/ip.ts';
import { MAC_ADDRESS } from '../../../lib/core/mac.ts';
import { toSafeWord } from '../../../lib/core/untrusted-text.ts';

/**
 * The settings that a pod requests for its Weave Net interface. If a field is null, the router
 * chooses the value.
 */
export interface PodInterfaceRequest {
  readonly ip: string | null;
  readonly mac: string | null;
  readonly interfaceName: string | null;
}

/**
 * Parses the value of a pod's `weave.works/network` annotation. Returns null if the pod requests no
 * interface, which is the case if the value is missing, empty, `false`, `no` or `off`.
 * @throws {RequestError} `annotation-invalid`
 */
export function parseNetworkAnnotation(annotation: string | undefined): PodInterfaceRequest | null {
  const tokens = (annotation ?? '').split(/[\s,]+/).filter((token) => token !== '');
  if (tokens.length === 0 || /^(false|no|off)$/i.test(tokens.join())) return null;
  const found = new Map<keyof PodInterfaceRequest, string>();
  for (const token of tokens) {
    if (/^true$/i.test(token)) continue;
    const field = classifyToken(token);
    if (field === null || found.has(field)) {
      const expected =
        'expected "true", or an IP address, a MAC address or an interface name (at most one of each)';
      const shown = [...found.values(), token].map((word) => toSafeWord(word));
      throw new RequestError('annotation-invalid', `${expected}, got "${shown.join(', ')}"`);
    }
    found.set(field, token);
  }
  return { ip: null, mac: null, interfaceName: null, ...Object.fromEntries(found) };
}

function classifyToken(token: string): keyof PodInterfaceRequest | null {
  if (parseIpOrNull(token) !== null) return 'ip';
  if (MAC_ADDRESS.test(token.toLowerCase())) return 'mac';
  return CNI_INTERFACE_NAME_PATTERN.test(token) && token !== 'lo' ? 'interfaceName' : null;
}
