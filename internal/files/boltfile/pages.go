package boltfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math"

	bolt "go.etcd.io/bbolt"
)

// This file parses bbolt's file format without using bbolt. bbolt trusts every page: its cursors and its own
// check follow a cycle of pages until the memory or the stack runs out, and recover can't catch that. The code
// here visits each page at most once, and checks each offset before it uses it.
//
// A database is a tree of buckets, and each bucket is a B+ tree of branch pages and leaf pages. The file
// begins with two meta pages. Each of them points to the top bucket, and to the list of free pages, of one
// transaction.

// The constants of bbolt's file format. The numbers in parentheses are sizes in bytes.
const (
	magic         = 0xED0CDAED
	formatVersion = 2
	minPageSize   = 1024
	metaPages     = 2

	// A page begins with its ID (8), its kind (2), its number of elements (2), and the number of overflow pages
	// that follow it (4).
	headerSize = 16
	// A branch element has an offset (4), a key size (4) and a page ID (8). A leaf element has flags (4), an
	// offset (4), a key size (4) and a value size (4). The keys and values follow the last element, without gaps.
	elementSize = 16
	// The value of a bucket has the ID of its root page (8) and a sequence (8). If the ID is 0, the bucket is
	// inline: its only page follows within the value.
	bucketHeaderSize = 16
	// The list of free pages is an array of page IDs.
	pageIDSize = 8
	// A meta page ends with a checksum.
	checksumSize = 8

	// These are the kinds of pages.
	branchPage   = 0x01
	leafPage     = 0x02
	freelistPage = 0x10

	// bucketFlag marks a leaf element whose value is a bucket.
	bucketFlag = 0x01
	// noFreelist is the value of meta.Freelist if the list of free pages is not stored.
	noFreelist = math.MaxUint64
	// maxDepth exceeds the depth of any real tree, since each branch has at least two children.
	maxDepth = 64
)

// native is the byte order of a database. bbolt writes numbers in the byte order of the machine.
var native = binary.NativeEndian

// meta is the content of a meta page after its header. The fields are in the order of the file.
type meta struct {
	Magic, Version, PageSize, Flags            uint32
	Root, Sequence, Freelist, Pages, TxID, Sum uint64
}

// readMeta reads the meta page at an offset. intact is false if it can't be read, or has a wrong magic number
// or checksum.
func readMeta(file io.ReaderAt, offset int64) (m meta, intact bool) {
	data := make([]byte, binary.Size(m))
	if _, err := file.ReadAt(data, offset+headerSize); err != nil {
		return m, false
	}
	_, _ = binary.Decode(data, native, &m) // data has the right size

	sum := fnv.New64a()
	sum.Write(data[:len(data)-checksumSize])
	return m, m.Magic == magic && m.Sum == sum.Sum64()
}

// page is a page together with its overflow pages, or the page of an inline bucket.
type page struct {
	head    []byte            // the bytes that are in memory: all but those of the overflow pages
	content *io.SectionReader // the whole page, including its header
}

// These methods return the fields of the header. See headerSize for the layout.

func (p page) id() uint64       { return native.Uint64(p.head) }
func (p page) kind() uint16     { return native.Uint16(p.head[8:]) }
func (p page) count() int64     { return int64(native.Uint16(p.head[10:])) }
func (p page) overflow() uint64 { return uint64(native.Uint32(p.head[12:])) }

// read returns size bytes at an offset in the page. It fails if they reach beyond the page.
func (p page) read(offset, size int64) ([]byte, error) {
	if offset+size > p.content.Size() {
		return nil, errors.New("its content exceeds its size")
	}
	if offset+size <= int64(len(p.head)) {
		return p.head[offset : offset+size], nil
	}

	data := make([]byte, size)
	_, err := p.content.ReadAt(data, offset)
	return data, err
}

// element is an entry of a branch page or of a leaf page.
type element struct {
	key          []byte
	child        uint64 // in a branch page, the ID of the page below
	isBucket     bool   // in a leaf page, whether the value is a bucket
	valueAt, end int64  // the offsets in the page at which the value begins and ends
}

// element reads the element with the index i. It fails unless the element's key is at the offset keyAt.
func (p page) element(i, keyAt int64) (elem element, err error) {
	elementAt := headerSize + i*elementSize
	data, err := p.read(elementAt, elementSize)
	if err != nil {
		return elem, err
	}

	// See elementSize for the layout. keyOffset is the distance from the element to its key.
	var keyOffset, keySize, valueSize int64
	if p.kind() == branchPage {
		keyOffset = int64(native.Uint32(data[0:]))
		keySize = int64(native.Uint32(data[4:]))
		elem.child = native.Uint64(data[8:])
	} else {
		elem.isBucket = native.Uint32(data[0:])&bucketFlag != 0
		keyOffset = int64(native.Uint32(data[4:]))
		keySize = int64(native.Uint32(data[8:]))
		valueSize = int64(native.Uint32(data[12:]))
	}

	elem.valueAt = keyAt + keySize
	elem.end = keyAt + keySize + valueSize
	if elementAt+keyOffset != keyAt || elem.end > p.content.Size() {
		return elem, errors.New("an element is out of place")
	}
	if keySize == 0 || keySize > bolt.MaxKeySize {
		return elem, fmt.Errorf("a key has %d bytes", keySize)
	}

	elem.key, err = p.read(keyAt, keySize)
	return elem, err
}

// checker checks the pages of one transaction. Each page may have only one use, so the checker claims a page
// when it finds a use, and fails if the page is already claimed.
type checker struct {
	file     io.ReaderAt
	pageSize int64
	claimed  []bool // by page ID, whether a use of the page has been found
}

// bucketWalk is the state of the walk through one bucket.
type bucketWalk struct {
	isTop     bool   // the top bucket may contain only buckets
	isInline  bool   // an inline bucket may contain no buckets
	lastKey   []byte // the last key that was found in a leaf
	leafDepth int    // the depth that all leaves must have; it is 0 until the first leaf is found
}

// checkPages returns an error unless bbolt can safely read and change all pages that the meta page m refers
// to. size is the size of the file.
func checkPages(file io.ReaderAt, size int64, m meta) error {
	if m.PageSize < minPageSize {
		return fmt.Errorf("its pages have %d bytes", m.PageSize)
	}
	if pagesInFile := uint64(size) / uint64(m.PageSize); pagesInFile < m.Pages {
		return fmt.Errorf("it has only %d of %d pages", pagesInFile, m.Pages)
	}

	c := &checker{file: file, pageSize: int64(m.PageSize), claimed: make([]bool, m.Pages)}
	if err := c.checkTree(m.Root, &bucketWalk{isTop: true}, nil /* firstKey */, 1 /* depth */); err != nil {
		return err
	}

	if m.Freelist == noFreelist {
		return nil
	}
	if err := c.checkFreelist(m.Freelist); err != nil {
		return fmt.Errorf("the list of free pages: %w", err)
	}
	return nil
}

// claim marks a page as used. It fails if the page does not exist, or is already in use.
func (c *checker) claim(id uint64) error {
	if id < metaPages || id >= uint64(len(c.claimed)) {
		return fmt.Errorf("there is no page %d", id)
	}
	if c.claimed[id] {
		return fmt.Errorf("page %d is used twice", id)
	}
	c.claimed[id] = true
	return nil
}

// load claims a page and its overflow pages, and reads the first page.
func (c *checker) load(id uint64) (page, error) {
	if err := c.claim(id); err != nil {
		return page{}, err
	}

	p := page{head: make([]byte, c.pageSize)}
	offset := int64(id) * c.pageSize
	if _, err := c.file.ReadAt(p.head, offset); err != nil {
		return page{}, err
	}
	if p.id() != id {
		return page{}, fmt.Errorf("page %d has another ID", id)
	}

	for i := range p.overflow() {
		if err := c.claim(id + 1 + i); err != nil {
			return page{}, err
		}
	}

	p.content = io.NewSectionReader(c.file, offset, int64(1+p.overflow())*c.pageSize)
	return p, nil
}

// checkTree checks a page and all pages below it. firstKey is the key under which the parent lists the page,
// or nil for the root page of a bucket.
func (c *checker) checkTree(id uint64, walk *bucketWalk, firstKey []byte, depth int) error {
	p, err := c.load(id)
	if err != nil {
		return err
	}
	if err := c.checkNode(p, walk, firstKey, depth); err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	return nil
}

// checkNode is like checkTree, for a branch page or a leaf page that is already loaded.
func (c *checker) checkNode(p page, walk *bucketWalk, firstKey []byte, depth int) error {
	isRoot := firstKey == nil
	if err := walk.checkShape(p, isRoot, depth); err != nil {
		return err
	}

	// The first key follows the last element, and each further key follows the previous value.
	keyAt := headerSize + p.count()*elementSize
	for i := range p.count() {
		elem, err := p.element(i, keyAt)
		if err != nil {
			return err
		}
		// The first key must equal the key in the parent, because bbolt finds the page in its parent by this
		// key when it writes the page.
		if i == 0 && !isRoot && !bytes.Equal(elem.key, firstKey) {
			return errors.New("its first key differs from that in its parent")
		}

		if p.kind() == branchPage {
			err = c.checkTree(elem.child, walk, elem.key, depth+1)
		} else {
			err = c.checkLeafElement(p, elem, walk, depth)
		}
		if err != nil {
			return err
		}
		keyAt = elem.end
	}
	return nil
}

// checkShape checks that the kind, the depth and the number of keys of a page fit its place in the bucket.
func (walk *bucketWalk) checkShape(p page, isRoot bool, depth int) error {
	isLeaf := p.kind() == leafPage
	isAllowedBranch := p.kind() == branchPage && !walk.isInline // an inline bucket is a single leaf
	if !isLeaf && !isAllowedBranch {
		return errors.New("it is of the wrong kind")
	}

	// The first leaf determines the depth of all leaves.
	if isLeaf && walk.leafDepth == 0 {
		walk.leafDepth = depth
	}
	if depth > maxDepth || (isLeaf && depth != walk.leafDepth) {
		return errors.New("it is at the wrong depth")
	}

	var minKeys int64
	switch {
	case !isLeaf:
		minKeys = 2
	case isRoot:
		minKeys = 0 // the bucket may be empty
	default:
		minKeys = 1
	}
	if p.count() < minKeys {
		return errors.New("it has too few keys")
	}
	return nil
}

// checkLeafElement checks the order of an element's key. If the element is a nested bucket, it checks that
// bucket, too.
func (c *checker) checkLeafElement(p page, elem element, walk *bucketWalk, depth int) error {
	if bytes.Compare(walk.lastKey, elem.key) >= 0 {
		return errors.New("its keys are out of order")
	}
	walk.lastKey = elem.key

	if !elem.isBucket {
		if walk.isTop {
			return errors.New("it has a value in place of a bucket")
		}
		return nil
	}

	size := elem.end - elem.valueAt
	if walk.isInline || size < bucketHeaderSize || size > c.pageSize {
		return errors.New("it has a malformed bucket")
	}
	value, err := p.read(elem.valueAt, size)
	if err != nil {
		return err
	}
	return c.checkNestedBucket(value, depth+1)
}

// checkNestedBucket checks the bucket that is stored as value. See bucketHeaderSize for the layout.
func (c *checker) checkNestedBucket(value []byte, depth int) error {
	if root := native.Uint64(value); root != 0 {
		return c.checkTree(root, &bucketWalk{}, nil /* firstKey */, depth)
	}

	// The bucket has no root page, so its only page follows inline.
	inline := value[bucketHeaderSize:]
	if len(inline) < headerSize {
		return errors.New("it has a bucket without a page")
	}
	p := page{head: inline, content: io.NewSectionReader(bytes.NewReader(inline), 0, int64(len(inline)))}
	return c.checkNode(p, &bucketWalk{isInline: true}, nil /* firstKey */, depth)
}

// checkFreelist claims all free pages. That detects a stale list, which contains pages that are in use. bbolt
// would overwrite those pages.
func (c *checker) checkFreelist(id uint64) error {
	p, err := c.load(id)
	if err != nil {
		return err
	}
	if p.kind() != freelistPage {
		return fmt.Errorf("page %d is of the wrong kind", id)
	}

	count := uint64(p.count())
	offset := int64(headerSize)
	if count == math.MaxUint16 { // the count does not fit into the header, so it is in the first entry
		count = native.Uint64(p.head[offset:])
		offset += pageIDSize
	}
	if count > uint64(len(c.claimed)) {
		return fmt.Errorf("it has %d entries", count)
	}

	ids, err := p.read(offset, pageIDSize*int64(count))
	if err != nil {
		return err
	}
	for i := 0; i < len(ids); i += pageIDSize {
		if err := c.claim(native.Uint64(ids[i:])); err != nil {
			return err
		}
	}
	return nil
}
