package s3

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"
)

const (
	// S3 allows 10,000 parts per upload, and Put buffers `parallel` parts in memory. Files of up to
	// 62 GiB use minPartSize.
	minPartSize = 8 << 20
	maxParts    = 8000
	parallel    = 2

	// abortTimeout limits the cleanup after a failed upload, which also follows a cancellation.
	abortTimeout = 5 * time.Second
)

// Put implements backupstore.Store. It divides the content itself, because the library refuses
// content of unknown length for Google Cloud Storage. Buckets with object lock require checksums.
func (s *Store) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	core, key, partSize := minio.Core{Client: s.client}, s.prefix+name, max(minPartSize, size/maxParts)
	if record, inMemory := content.(*bytes.Reader); inMemory && record.Size() < minPartSize {
		_, err := s.client.PutObject(ctx, s.bucket, key, record, int64(record.Len()),
			minio.PutObjectOptions{SendContentMd5: true, DisableMultipart: true})
		return s.explain(err)
	}
	id, err := core.NewMultipartUpload(ctx, s.bucket, key, minio.PutObjectOptions{})
	if err != nil {
		return s.explain(err)
	}
	parts, err := s.putParts(ctx, key, id, content, partSize)
	if err == nil {
		_, err = core.CompleteMultipartUpload(ctx, s.bucket, key, id, parts, minio.PutObjectOptions{})
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
		defer cancel()
		_ = core.AbortMultipartUpload(ctx, s.bucket, key, id) // AbortUploads removes what is left
	}
	return s.explain(err)
}

// putParts uploads content in parts of the given size. Empty content has one empty part.
func (s *Store) putParts(
	ctx context.Context, key, id string, content io.Reader, size int64,
) (parts []minio.CompletePart, err error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	free := make(chan *bytes.Buffer, parallel)
	for range parallel {
		free <- new(bytes.Buffer)
	}
	var mu sync.Mutex
	var uploads sync.WaitGroup
	upload := func(number int, part *bytes.Buffer) {
		sum := md5.Sum(part.Bytes())
		done, err := minio.Core{Client: s.client}.PutObjectPart(ctx, s.bucket, key, id, number,
			bytes.NewReader(part.Bytes()), int64(part.Len()),
			minio.PutObjectPartOptions{Md5Base64: base64.StdEncoding.EncodeToString(sum[:])})
		if err != nil {
			fail(err)
		}
		mu.Lock()
		defer mu.Unlock()
		parts = append(parts, minio.CompletePart{PartNumber: number, ETag: done.ETag})
		free <- part
	}
	for number, more := 1, true; more && ctx.Err() == nil; number++ {
		part := <-free
		part.Reset()
		part.Grow(int(size) + bytes.MinRead)
		n, err := part.ReadFrom(io.LimitReader(content, size))
		if more = n == size; err != nil {
			fail(err)
		} else if n > 0 || number == 1 {
			uploads.Go(func() { upload(number, part) })
		}
	}
	uploads.Wait()
	slices.SortFunc(parts, func(a, b minio.CompletePart) int { return a.PartNumber - b.PartNumber })
	return parts, context.Cause(ctx)
}
