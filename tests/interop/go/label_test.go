package interop

import (
	"errors"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

// connectionCounts has the values of MaxConnectionsPerBroker. With several, the coordinator has its own connection.
var connectionCounts = map[string]int{"one connection": 1, "several connections": 4}

// enableRefusals is like enableTransactions, and skips the test on Pulsar.
func (f *fixture) enableRefusals(connections int) *fixture {
	if !isFolio {
		f.Skip("Pulsar accepts a batch whose transaction label is wrong")
	}
	f.client = f.newClientWith(pulsar.ClientOptions{EnableTransaction: true, MaxConnectionsPerBroker: connections})
	return f
}

// expectRefusal sends one batch with a message for each transaction, which is nil for a plain message.
func (f *fixture) expectRefusal(producer pulsar.Producer, transactions ...pulsar.Transaction) {
	f.Helper()
	ctx := f.within(deadline)
	results := make(chan error, len(transactions))
	for _, transaction := range transactions {
		message := &pulsar.ProducerMessage{Payload: []byte("refused"), Transaction: transaction}
		producer.SendAsync(ctx, message, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
			results <- err
		})
	}

	// The server cannot tell that a client has transactions if its coordinator has another connection.
	flushed := producer.FlushWithCtx(ctx)
	if transactions[0] != nil || !errors.Is(flushed, pulsar.ErrProducerBlockedQuotaExceeded) {
		f.ErrorIs(flushed, pulsar.ErrProducerFenced)
	}
	for range transactions {
		err := <-results
		for _, wayOut := range []string{"DisableBatching", "labels exactly", "transactionTrustBatchLabels"} {
			f.ErrorContains(err, wayOut)
		}
	}
}

func TestPlainBatchWithThePreviousLabelIsRefused(t *testing.T) {
	forEach(t, map[string]bool{"open": false, "committed": true}, func(f *fixture, commit bool) {
		consumer := f.enableRefusals(1).subscribe(consumerOptions{})
		producer, transaction := f.batchingProducer(producerOptions{}), f.begin()
		f.sendIn(transaction, producer, "m0")
		if commit {
			f.end(transaction, true)
			f.expect(consumer, "m0")
		}

		f.expectRefusal(producer, nil)
		f.expectOnly(consumer)
	})
}

func TestUnlabelledBatchWithAMessageOfATransactionIsRefused(t *testing.T) {
	forEach(t, connectionCounts, func(f *fixture, connections int) {
		consumer := f.enableRefusals(connections).subscribe(consumerOptions{})
		f.expectRefusal(f.batchingProducer(producerOptions{}), nil, f.begin())

		// The transaction would withhold these messages if the server had not aborted it.
		f.send(f.batchingProducer(producerOptions{}), "m0", "m1")
		f.expectOnly(consumer, "m0", "m1")
	})
}

func TestLabelledBatchOfSeveralMessagesIsRefused(t *testing.T) {
	forEach(t, connectionCounts, func(f *fixture, connections int) {
		consumer := f.enableRefusals(connections).subscribe(consumerOptions{})
		f.expectRefusal(f.batchingProducer(producerOptions{}), f.begin(), nil)
		f.expectOnly(consumer)
	})
}

func TestProgramWithoutTransactionsBatchesBesideOneWithThem(t *testing.T) {
	forEach(t, connectionCounts, func(f *fixture, connections int) {
		plain := f.batchingProducer(producerOptions{})
		consumer := f.enableRefusals(connections).subscribe(consumerOptions{})
		transaction := f.begin()
		f.sendIn(transaction, f.producer(producerOptions{}), "aborted")

		f.send(plain, "m0", "m1")
		f.end(transaction, false)
		f.expectOnly(consumer, "m0", "m1")
	})
}

func TestWholeBatchIsNotAcknowledgedAfterAnAbortOfItsFirstMessage(t *testing.T) {
	f := setup(t).enableRefusals(1)
	consumer := f.subscribe(consumerOptions{Type: pulsar.Shared})
	f.send(f.batchingProducer(producerOptions{}), "m0", "m1")
	messages := f.expect(consumer, "m0", "m1")

	aborted := f.begin()
	f.ackIn(aborted, consumer, messages[0])
	f.end(aborted, false)
	f.ErrorContains(consumer.AckWithTxn(messages[1], f.begin()), "EnableBatchIndexAcknowledgment")
	f.expect(consumer, "m0", "m1")
}
