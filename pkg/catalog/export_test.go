package catalog

// PromotedAt is for the tests outside this package.
var PromotedAt = promotedAt
