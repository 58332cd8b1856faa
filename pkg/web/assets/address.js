// Reads and writes the query in the address of a page, as in #/sites?state=behind. The query lets users bookmark and
// share what they see.

/** readQuery returns the query of the current address. */
export const readQuery = () => new URLSearchParams(location.hash.replace(/^[^?]*/, ""));

/**
 * addressOf returns the address of a page with a query. An empty string is left out, and a list repeats its key.
 * @param {string} path
 * @param {Record<string, string | string[]>} values
 */
export function addressOf(path, values) {
  const pairs = Object.entries(values)
    .filter(([, value]) => value !== "")
    .flatMap(([key, value]) => [value].flat().map((item) => key + "=" + encodeURIComponent(item)));
  const query = pairs.length > 0 ? "?" + pairs.join("&") : "";
  return "#" + path + query;
}
