/**
 * `net.connect` options for names with several addresses. By default, Node.js abandons each address
 * after 250 ms, which is too short for distant hosts.
 */
export const SLOW_LINK_CONNECT_OPTIONS = { autoSelectFamilyAttemptTimeout: 3_000 } as const;
