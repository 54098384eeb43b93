import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ActiveMQSession;

/** Adds the events of one consumer to the histories of its messages. */
final class ConsumerRecorder {
    /** The name of its queue or subscription. */
    final String source;
    final ActiveMQConnection connection;
    final ActiveMQSession session;
    final MessageConsumer consumer;
    private final Histories histories;
    private final Set<String> receivedIds = new HashSet<>();
    private final Set<Integer> receivedPriorities = new HashSet<>();
    private final List<Message> lazilyAcknowledged = new ArrayList<>();
    /** Only a consumer's acknowledgement tells the broker that its session is transacted. */
    private boolean hasReceivedInTransaction;

    ConsumerRecorder(String source, Application.OpenConsumer open, Histories histories) {
        this.source = source;
        this.histories = histories;
        connection = (ActiveMQConnection) open.session().connection();
        session = (ActiveMQSession) open.session().jms();
        consumer = open.jms();
    }

    void onReceive(Message message) throws JMSException {
        boolean isFirst = receivedIds.add(message.getJMSMessageID());
        receivedPriorities.add(message.getJMSPriority());
        hasReceivedInTransaction = session.isTransacted();

        histories.noteDelivery(source, message);
        histories.record(source, List.of(message), isFirst ? Histories.Event.RECEIVED : Histories.Event.RECEIVED_AGAIN);
        if (acknowledgesLazily()) {
            lazilyAcknowledged.add(message);
        }
    }

    /** The client is about to name the first and the last of the messages that the application holds. */
    void onRange() throws JMSException {
        List<Message> settled = acknowledgesLazily() ? lazilyAcknowledged : Buffers.received(consumer);
        List<Message> buffered = Buffers.contents(consumer);
        if (connection.isMessagePrioritySupported()) {
            histories.record(source, settled, Histories.Event.SETTLED_IN_RANGE);
            histories.record(source, buffered, Histories.Event.LEFT_OUT_OF_RANGE);
            return;
        }

        int highestBuffered = 0;
        for (Message message : buffered) {
            highestBuffered = Math.max(highestBuffered, message.getJMSPriority());
        }

        // The client names the ends of the range, so only the messages between them are uncertain.
        for (int index = 1; index < settled.size() - 1; index++) {
            Message message = settled.get(index);
            if (message.getJMSPriority() < highestBuffered) {
                histories.record(source, List.of(message), Histories.Event.SETTLED_IN_DOUBT);
                histories.record(DeadLetters.QUEUE, List.of(message), Histories.Event.SETTLED_IN_DOUBT);
            }
        }
    }

    void onGiveUp() throws JMSException {
        onRange();
        histories.record(DeadLetters.QUEUE, Buffers.received(consumer), Histories.Event.GIVEN_UP);
    }

    void onClose(List<ConsumerRecorder> closing) throws JMSException {
        if (acknowledgesLazily()) {
            onRange();
        }

        for (Message message : Buffers.contents(consumer)) {
            histories.record(source, List.of(message), isInDoubt(message, closing) ? Histories.Event.RETURNED_IN_DOUBT : Histories.Event.RETURNED);
        }
        for (Message message : Buffers.received(consumer)) {
            if (isInDoubt(message, closing)) {
                histories.record(source, List.of(message), Histories.Event.HELD_IN_DOUBT);
            }
        }
    }

    /** The client names only one message for all the consumers that close together, and does not say whether it sorts by priority. */
    private boolean isInDoubt(Message message, List<ConsumerRecorder> closing) throws JMSException {
        int priority = message.getJMSPriority();
        boolean mayBeReordered = receivedPriorities.stream().anyMatch(other -> other != priority);
        boolean mayNameAnother = closing.stream().anyMatch(other -> other != this && !other.receivedIds.isEmpty());
        return !hasReceivedInTransaction && (mayNameAnother || mayBeReordered);
    }

    void onLoss() throws JMSException {
        histories.record(source, Buffers.received(consumer), Histories.Event.HELD_IN_DOUBT);
        histories.record(source, Buffers.contents(consumer), Histories.Event.RETURNED_IN_DOUBT);
    }

    private boolean acknowledgesLazily() {
        boolean isOptimized = session.isAutoAcknowledge() && connection.isOptimizeAcknowledge();
        return !session.isTransacted() && (isOptimized || session.isDupsOkAcknowledge());
    }
}
